//! The table of error codes, from which the reference page is generated.

/// One row of the table.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    /// The `code` in the response body, which clients match on.
    pub name: &'static str,
    /// The HTTP status.
    pub status: u16,
    /// `Retry-After`, in seconds.
    pub retry_after: Option<u64>,
    /// Its headers, as shown on the reference page.
    pub headers: &'static str,
    /// When it is sent.
    pub when: &'static str,
    /// What the client should do.
    pub remedy: &'static str,
}

macro_rules! codes {
    ($($variant:ident $name:literal $status:literal $retry:expr, $headers:literal, $when:literal, $remedy:literal;)+) => {
        /// An error code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Code {
            $(#[doc = concat!("`", $name, "`: ", $when)] $variant,)+
        }

        impl Code {
            /// Its row of the table.
            #[must_use]
            pub fn row(self) -> &'static Row {
                &TABLE[self as usize]
            }

            /// Its name in a response.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            /// The code with this name. A newer server or a proxy may send others.
            #[must_use]
            pub fn parse(name: &str) -> Option<Self> {
                match name { $($name => Some(Self::$variant),)+ _ => None }
            }
        }

        /// Every code, in the order of [`Code`].
        pub static TABLE: &[Row] = &[$(Row {
            name: $name, status: $status, retry_after: $retry, headers: $headers, when: $when, remedy: $remedy,
        },)+];
    };
}

codes! {
    InvalidHeader "INVALID_HEADER" 400 None, "",
        "A header is malformed or repeated.",
        "Correct the header that the message names.";
    InvalidProducer "INVALID_PRODUCER" 400 None, "`Producer-Expected-Seq: 0` where an epoch was never claimed",
        "Producer headers are incomplete, malformed or sent with PUT, or a new epoch does not start at 0.",
        "Send all three or none; begin an epoch with number 0.";
    InvalidQuery "INVALID_QUERY" 400 None, "",
        "A query parameter is malformed, repeated, or conflicts with another.",
        "Correct the parameter that the message names.";
    InvalidOffset "INVALID_OFFSET" 400 None, "",
        "The offset is empty, repeated or malformed, or a fork offset or ack is past the end.",
        "Use an offset from a response, or `-1` or `now` for reads.";
    InvalidStreamId "INVALID_STREAM_ID" 400 None, "",
        "The path is too long or reserved, or has a control character or an empty, `.` or `..` segment.",
        "Choose another path.";
    Unsupported "UNSUPPORTED" 400 None, "an empty `Allow` where the status is 405",
        "The feature is not supported. Nothing was done. A bare `/snapshot` returns 405.",
        "Do not use the feature.";
    BodyUnreadable "BODY_UNREADABLE" 400 None, "",
        "The body was truncated or badly framed. Nothing was stored.",
        "Retry.";
    ProducerDigestMismatch "PRODUCER_DIGEST_MISMATCH" 400 None, "",
        "The body does not match `Producer-Digest`.",
        "Check the digest and any proxies.";
    EmptyAppend "EMPTY_APPEND" 400 None, "",
        "The append has no body or an empty JSON array.",
        "Send bytes, or `Stream-Closed: true`.";
    InvalidJson "INVALID_JSON" 400 None, "",
        "The body is invalid JSON or nested too deeply. The message gives the position.",
        "Send one JSON value, or an array of messages.";
    InvalidResource "INVALID_RESOURCE" 400 None, "",
        "The incarnation ID or offset in an immutable path is not in canonical form.",
        "Use the exact values from a response.";
    QueryNotAccepted "QUERY_NOT_ACCEPTED" 400 None, "",
        "Immutable paths do not accept a query string.",
        "Remove the query.";
    InvalidSnapshot "INVALID_SNAPSHOT" 400 None, "",
        "The snapshot part is empty.",
        "Send at least one byte.";
    InvalidPartsCommit "INVALID_PARTS_COMMIT" 400 None, "",
        "The part list is malformed. It needs 1 to 4,096 distinct IDs, each followed by a line feed, a matching \
         `Stream-Snapshot-Parts`, and `Stream-Snapshot-Digest`.",
        "Correct the request as the message says.";
    NotJsonBoundary "NOT_JSON_BOUNDARY" 400 None, "",
        "A read of a JSON stream begins inside a message.",
        "Use an offset from a response.";
    UnknownPart "UNKNOWN_PART" 400 None, "`Stream-Incarnation`",
        "A snapshot part is repeated, unknown, already used or expired.",
        "Stage it again.";
    SnapshotDigestMismatch "SNAPSHOT_DIGEST_MISMATCH" 400 None, "",
        "The snapshot does not match `Stream-Snapshot-Digest`.",
        "Check the digest and any proxies.";
    MissingContentType "MISSING_CONTENT_TYPE" 400 None, "",
        "The append has a body but no `Content-Type`.",
        "Send the stream's content type.";
    InvalidRequest "INVALID_REQUEST" 400 None, "",
        "The body of an admin or subscription request is invalid.",
        "Correct the request as the message says.";
    InvalidCredential "INVALID_CREDENTIAL" 401 None, "`WWW-Authenticate`",
        "The API key is missing, unknown or revoked. Nothing was done.",
        "Send a valid key in `Authorization: Bearer`.";
    CredentialExpired "CREDENTIAL_EXPIRED" 401 None, "`WWW-Authenticate`",
        "The API key has expired. Nothing was done.",
        "Get a new key, or have its expiry extended.";
    PaymentRequired "PAYMENT_REQUIRED" 402 None, "",
        "The account has reached its storage quota. Nothing was stored.",
        "Delete data or raise the quota.";
    Forbidden "FORBIDDEN" 403 None, "",
        "The key lacks the scope for this path, or a cross-site request reached a server in open mode.",
        "Use a key with access, or add the origin to `cors_origins`.";
    AccountRevoked "ACCOUNT_REVOKED" 403 None, "",
        "The key's account was revoked. Nothing was done.",
        "Contact the operator.";
    ProducerEpochClosed "PRODUCER_EPOCH_CLOSED" 403 None,
        "`Producer-Epoch`, `Producer-Outcome: epoch-closed;by=claim` or `;by=history`, `Producer-Closed-Epoch`, `Producer-Closed-Seq`",
        "A newer claim or a restore closed this epoch. Only writes up to `Producer-Closed-Seq` were applied.",
        "Stop writing in this epoch.";
    ProducerEpochStale "PRODUCER_EPOCH_STALE" 403 None, "`Producer-Epoch`, `Producer-Outcome: stale-epoch`",
        "A newer epoch was claimed.",
        "Stop, or claim a higher epoch to take over.";
    ProducerKeyConflict "PRODUCER_KEY_CONFLICT" 403 None, "`Producer-Epoch`, `Producer-Outcome: key-conflict`",
        "This sequence number was already used with a different digest.",
        "Two writers share one epoch. Stop, or claim a higher one to take over.";
    ProducerExpired "PRODUCER_EXPIRED" 403 None, "`Producer-Epoch` (the floor), `Producer-Outcome: producer-expired`",
        "The epoch has expired, so duplicates cannot be detected.",
        "Claim an epoch above the floor.";
    StreamNotFound "STREAM_NOT_FOUND" 404 None, "",
        "There is no stream at this path.",
        "Create it, or correct the path.";
    KeyNotFound "KEY_NOT_FOUND" 404 None, "",
        "There is no key with this id.",
        "List the keys.";
    AccountNotFound "ACCOUNT_NOT_FOUND" 404 None, "",
        "There is no account of this name.",
        "Create it, or correct the name.";
    PlanNotFound "PLAN_NOT_FOUND" 404 None, "",
        "There is no plan of this name.",
        "Create it, or correct the name.";
    NodeNotFound "NODE_NOT_FOUND" 404 None, "",
        "The cluster has no member with this ID.",
        "See `highwater cluster status`.";
    NotFound "NOT_FOUND" 404 None, "",
        "Unknown path.",
        "Streams are under `/v1/stream/`.";
    SnapshotNotFound "SNAPSHOT_NOT_FOUND" 404 None, "`Stream-Incarnation`",
        "There is no snapshot at this offset.",
        "Get the latest offset with HEAD.";
    MethodNotAllowed "METHOD_NOT_ALLOWED" 405 None, "`Allow`",
        "The HTTP method is not allowed.",
        "Use a method listed in `Allow`.";
    BodyTooSlow "BODY_TOO_SLOW" 408 None, "`Connection: close`",
        "The body stalled or arrived too slowly. Nothing was stored.",
        "Retry, with smaller requests on a slow link.";
    StreamAlreadyExistsConflict "STREAM_ALREADY_EXISTS_CONFLICT" 409 None, "",
        "A stream with different settings exists at this path.",
        "Use it as it is, or choose another path.";
    ProducerSeqConflict "PRODUCER_SEQ_CONFLICT" 409 None, "`Producer-Expected-Seq`, `Producer-Received-Seq`",
        "The sequence number skips an earlier write.",
        "Send the missing one first.";
    StreamClosed "STREAM_CLOSED" 409 None, "`Stream-Closed: true`, `Stream-Next-Offset`",
        "The stream is closed.",
        "Write to another stream. This one stays readable.";
    ContentTypeMismatch "CONTENT_TYPE_MISMATCH" 409 None, "`Stream-Next-Offset`",
        "The content type does not match the stream's.",
        "Send the content type that the message names.";
    StreamSeqConflict "STREAM_SEQ_CONFLICT" 409 None, "`Stream-Last-Seq`",
        "`Stream-Seq` is not greater, as bytes, than the last accepted one.",
        "Read the other writer's data, then retry.";
    NotDatabaseOwner "NOT_DATABASE_OWNER" 409 None, "",
        "The stream holds a database, and the request is not from its current writer. Nothing was changed.",
        "Write through the SQLite extension, or correct the path. Take snapshots on the machine that writes.";
    SnapshotConflict "SNAPSHOT_CONFLICT" 409 None,
        "`Stream-Snapshot-Offset` and `Stream-Snapshot-Digest` of the latest snapshot, or `Stream-Next-Offset` alone beyond the end",
        "The offset conflicts with the latest snapshot, or no snapshot covers the retention offset.",
        "A later snapshot needs no action. At the same offset, look for another publisher.";
    KeyRevoked "KEY_REVOKED" 409 None, "",
        "The key is permanently revoked.",
        "Create another.";
    AlreadyExists "ALREADY_EXISTS" 409 None, "",
        "The account or plan exists with different settings, or the PDS handle is taken.",
        "Change it with PATCH, or choose another name.";
    AccountState "ACCOUNT_STATE" 409 None, "",
        "The PDS account's state does not allow this: it is erased or not active yet.",
        "Check the account's state.";
    BucketTaken "BUCKET_TAKEN" 409 None, "",
        "A bucket belongs to another account.",
        "Remove it from that account first.";
    InUse "IN_USE" 409 None, "",
        "The account still has buckets or keys, or the plan still has accounts. Nothing was changed.",
        "Remove those first.";
    RequestIdReused "REQUEST_ID_REUSED" 409 None, "",
        "This `Request-Id` already created a key with different settings.",
        "Use a new ID for each key.";
    AdminKeyFirst "ADMIN_KEY_FIRST" 409 None, "",
        "No valid `admin` key exists, so this key would lock administrators out.",
        "Create a key with the scope `admin` first.";
    AdminKeyLast "ADMIN_KEY_LAST" 409 None, "",
        "This is the last valid `admin` key, or the last key. Revoking every key returns loopback listeners to open \
         mode.",
        "Create another first, or confirm with `last=true`.";
    ClusterConflict "CLUSTER_CONFLICT" 409 None, "",
        "The membership change conflicts with the state of the cluster. Nothing changed.",
        "Do what the message says.";
    LimitReached "LIMIT_REACHED" 409 None, "",
        "The limit on keys, accounts, plans, forks or subscriptions, or an account's limit on streams, is reached.",
        "Revoke or delete unused ones.";
    StreamGone "STREAM_GONE" 410 None, "`Stream-Next-Offset` (the first offset that can be read), `Stream-Incarnation`",
        "Retention removed the data at this offset. Without the headers: the stream was deleted and still has forks.",
        "Continue from `Stream-Next-Offset` or a snapshot.";
    IncarnationMismatch "INCARNATION_MISMATCH" 412 None, "`Stream-Incarnation`, absent where there is no stream",
        "`Stream-Incarnation` does not match: the stream was recreated or the server was restored.",
        "Discard cached state and start again with HEAD.";
    RequestTooLarge "REQUEST_TOO_LARGE" 413 None, "`Ursula-Max-Request-Bytes`",
        "The body exceeds the request limit.",
        "Send smaller requests.";
    SnapshotTooLarge "SNAPSHOT_TOO_LARGE" 413 None, "`Ursula-Max-Snapshot-Bytes`",
        "The snapshot exceeds the size limit.",
        "Publish a smaller one.";
    RangeNotSatisfiable "RANGE_NOT_SATISFIABLE" 416 None, "`Content-Range` (the length), `Stream-Incarnation`",
        "The range is past the end of the snapshot.",
        "Request a range within `Content-Range`.";
    OffsetOutOfRange "OFFSET_OUT_OF_RANGE" 416 None, "`Stream-Next-Offset` (the end), `Stream-Incarnation`",
        "The offset is past the end of the stream.",
        "Use an offset from a response.";
    MisdirectedRequest "MISDIRECTED_REQUEST" 421 None, "",
        "Open mode accepts only local requests: `Host` is not loopback, or a proxy forwarded the request.",
        "Use `http://127.0.0.1:PORT` or `http://localhost:PORT`, without a proxy.";
    RateLimited "RATE_LIMITED" 429 None, "`Retry-After`, 1 to 3,600 seconds",
        "The account exceeded its request rate, byte rate or open requests. Nothing was done.",
        "Retry after `Retry-After`.";
    ProducerLimit "PRODUCER_LIMIT" 429 None, "",
        "The stream has 4,096 producers that wrote within the hour.",
        "Reuse producer ids, or wait.";
    StagedPartsLimit "STAGED_PARTS_LIMIT" 429 None, "`Ursula-Max-Staged-Parts` or `Ursula-Max-Staged-Bytes`, `Stream-Incarnation`",
        "The limit on staged parts or bytes is reached.",
        "Publish or discard them.";
    RequestHeadersTooLarge "REQUEST_HEADERS_TOO_LARGE" 431 None, "",
        "The request exceeds 100 headers or 64 KiB of headers. Nothing was done. HTTP/1.1 closes the connection \
         without a body; HTTP/2 may close it above twice the limit.",
        "Send fewer or shorter headers.";
    LiveReadsExhausted "LIVE_READS_EXHAUSTED" 429 Some(1), "",
        "Too many live reads.",
        "Retry later, or read without `live`.";
    BackupsLimit "BACKUPS_LIMIT" 429 Some(1), "",
        "Four backups are already running.",
        "Wait for one to finish. Idle backups expire after five minutes.";
    Internal "INTERNAL" 500 None, "",
        "Internal error. A write may have been applied.",
        "Retry a keyed write, and check the server log.";
    StoredBytesDamaged "STORED_BYTES_DAMAGED" 500 None, "",
        "The requested data is corrupt on the server. Nothing was changed, and other data is unaffected.",
        "Restore from a backup. `/v1/admin/status` lists affected streams; for the PDS, see the log.";
    AuthenticationUnavailable "AUTHENTICATION_UNAVAILABLE" 503 Some(1), "",
        "Cannot authenticate requests: the control group is unavailable. Nothing was done.",
        "Retry. If it persists, check the status and log.";
    NoLeader "NO_LEADER" 503 Some(1), "`x-ursula-raft-group`",
        "The stream's group has no leader. Nothing was written.",
        "Retry.";
    WalDiskPressure "WAL_DISK_PRESSURE" 503 Some(1), "",
        "The WAL disk is full. Nothing was written.",
        "Free disk space; writes resume automatically.";
    RaftLogPressure "RAFT_LOG_PRESSURE" 503 Some(1), "",
        "The WAL is waiting for a checkpoint. Nothing was written.",
        "Retry.";
    IngressBodyBytesLimitReached "INGRESS_BODY_BYTES_LIMIT_REACHED" 503 Some(1), "",
        "The memory budget for request bodies is exhausted. Nothing was written.",
        "Retry.";
    RaftUncommittedBackpressure "RAFT_UNCOMMITTED_BACKPRESSURE" 503 Some(1), "",
        "The group has too much uncommitted data. Nothing was written.",
        "Retry.";
    HistoryPending "HISTORY_PENDING" 503 Some(1), "",
        "The group is still recording a restore. Nothing was written.",
        "Retry.";
    GroupRestarting "GROUP_RESTARTING" 503 Some(1), "",
        "The group is not open on this node. Nothing was written.",
        "Retry.";
    ApplyStopped "APPLY_STOPPED" 503 None, "",
        "The group stopped after a disk failure or corruption. Nothing was written.",
        "Check the server log.";
    LiveReadBackpressure "LIVE_READ_BACKPRESSURE" 503 Some(1), "",
        "The memory budget for responses is exhausted.",
        "Retry later.";
    ColdBackpressure "COLD_BACKPRESSURE" 503 Some(1), "",
        "The data is in the object store, which is unavailable or busy. Nothing was written.",
        "Retry later. If it persists, check the status.";
    JsonBoundaryUnverified "JSON_BOUNDARY_UNVERIFIED" 503 Some(1), "",
        "Cannot check whether the offset is a JSON message boundary. Nothing was written.",
        "Retry.";
    SnapshotCommitsBusy "SNAPSHOT_COMMITS_BUSY" 503 Some(1), "",
        "Too many snapshot commits are running. Nothing was written.",
        "Retry.";
    SnapshotCommitInProgress "SNAPSHOT_COMMIT_IN_PROGRESS" 503 Some(1), "",
        "A snapshot commit is running for this stream, possibly your earlier attempt.",
        "Retry until the response changes.";
    PdsBusy "PDS_BUSY" 503 Some(1), "",
        "The PDS write queue is full, or a change that this one depended on was rejected. Nothing was done.",
        "Retry.";
    PdsUnavailable "PDS_UNAVAILABLE" 503 None, "`Retry-After: 1` during a failover",
        "The PDS has no leader, failed to open, or its WAL failed. Streams are unaffected. Under `/xrpc` the error is \
         `PdsUnavailable`.",
        "Check `highwater pds status` and the log.";
    OutcomeUnknown "OUTCOME_UNKNOWN" 503 None, "`Retry-After: 1` where leadership was lost",
        "The write may have been applied, or may be applied later.",
        "Retry the same keyed write to get its receipt.";
    ForkConflict "FORK_CONFLICT" 409 None, "",
        "The stream to fork was deleted, or the request was interrupted and rolled back.",
        "Retry if the source exists.";
    CommitNotFound "COMMIT_NOT_FOUND" 404 None, "",
        "The database has no such commit, or retention has removed it.",
        "Choose a commit from `highwater db history URL`.";
    DatabaseUnreadable "DATABASE_UNREADABLE" 409 None, "",
        "The database's stream or snapshot is malformed, or its snapshot cannot be shared with a branch.",
        "Run `highwater db snapshot` on the database, and retry.";
    WebhookUrlRejected "WEBHOOK_URL_REJECTED" 400 None, "",
        "The webhook URL is malformed, does not resolve, is not HTTPS, or has a private address.",
        "Use a public HTTPS URL, or list the network in `webhook_allow`.";
    TokenInvalid "TOKEN_INVALID" 401 None, "",
        "A callback, ack or release has no valid token for this subscription.",
        "Send the token from the webhook or the claim, not an API key.";
    SubscriptionNotFound "SUBSCRIPTION_NOT_FOUND" 404 None, "",
        "There is no subscription with this ID.",
        "Create it.";
    SubscriptionAlreadyExists "SUBSCRIPTION_ALREADY_EXISTS" 409 None, "",
        "The subscription exists with different settings.",
        "Delete it first, or choose another ID.";
    AlreadyClaimed "ALREADY_CLAIMED" 409 None, "",
        "Another worker holds the lease. The error has `current_holder` and `generation`.",
        "Wait for the next wake.";
    NoPendingWork "NO_PENDING_WORK" 409 None, "",
        "The subscription has no unacknowledged data.",
        "Wait for the next wake.";
    Fenced "FENCED" 409 None, "",
        "The wake has ended: its lease expired or was released. No cursor moved.",
        "Stop working on it. Pending data causes another wake.";
}
