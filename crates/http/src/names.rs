//! The names of the stream protocol's headers, and some constant values.
//!
//! A "keyed write" carries a producer's ID, epoch and sequence number, so that retries are deduplicated. A "claim"
//! starts a new epoch and fences the previous one. The "floor" is the highest epoch among a stream's expired producers.
//! A "history event" is a restore of the server. Ursula is another Durable Streams server, whose header names are kept.

use axum::http::{HeaderName, HeaderValue};

macro_rules! names {
    ($($(#[$doc:meta])* $name:ident = $text:literal;)+) => {
        $($(#[$doc])* pub(crate) const $name: HeaderName = HeaderName::from_static($text);)+
    };
}

names! {
    /// The producer's ID; request.
    PRODUCER_ID = "producer-id";
    /// The write's epoch. In a response, the current epoch or the floor.
    PRODUCER_EPOCH = "producer-epoch";
    /// The write's sequence number. In a response, the highest one applied.
    PRODUCER_SEQ = "producer-seq";
    /// BLAKE3-256 of the body; request.
    PRODUCER_DIGEST = "producer-digest";
    /// The outcome of a keyed write, where the status is ambiguous.
    PRODUCER_OUTCOME = "producer-outcome";
    /// The epoch that a claim or a history event closed.
    PRODUCER_CLOSED_EPOCH = "producer-closed-epoch";
    /// The last number applied in that epoch.
    PRODUCER_CLOSED_SEQ = "producer-closed-seq";
    /// The number that would apply next.
    PRODUCER_EXPECTED_SEQ = "producer-expected-seq";
    /// The number that was received instead.
    PRODUCER_RECEIVED_SEQ = "producer-received-seq";
    /// The compare-and-set sequence of writers without a producer ID; request.
    STREAM_SEQ = "stream-seq";
    /// The last accepted `Stream-Seq`.
    STREAM_LAST_SEQ = "stream-last-seq";
    /// The stream's incarnation ID. In a request it is a precondition.
    STREAM_INCARNATION = "stream-incarnation";
    /// The incarnation ID before the last history event.
    STREAM_PREVIOUS_INCARNATION = "stream-previous-incarnation";
    /// The offset below which both incarnations have the same bytes.
    STREAM_INHERITED_OFFSET = "stream-inherited-offset";
    /// Where a receipt's bytes begin.
    STREAM_OFFSET = "stream-offset";
    /// The offset after the bytes that a response covers.
    STREAM_NEXT_OFFSET = "stream-next-offset";
    /// The first offset that can still be read.
    STREAM_RETAINED_OFFSET = "stream-retained-offset";
    /// The offset of the latest snapshot, or of the one that was published.
    STREAM_SNAPSHOT_OFFSET = "stream-snapshot-offset";
    /// Its digest.
    STREAM_SNAPSHOT_DIGEST = "stream-snapshot-digest";
    /// The id of a part that was staged.
    STREAM_SNAPSHOT_PART = "stream-snapshot-part";
    /// How many parts a snapshot is made of; request.
    STREAM_SNAPSHOT_PARTS = "stream-snapshot-parts";
    /// The response's bytes will never change.
    STREAM_IMMUTABLE = "stream-immutable";
    /// In a request, closes the stream. In a response, says that it is closed.
    STREAM_CLOSED = "stream-closed";
    /// The read reached the end of the stream.
    STREAM_UP_TO_DATE = "stream-up-to-date";
    /// Stops shared caches from serving a live reader a response it already has.
    STREAM_CURSOR = "stream-cursor";
    /// The ID of the last SSE event that a reconnecting client received; request.
    LAST_EVENT_ID = "last-event-id";
    /// The encoding of binary data in SSE events.
    STREAM_SSE_DATA_ENCODING = "stream-sse-data-encoding";
    /// Stops nginx and similar proxies from buffering the response.
    X_ACCEL_BUFFERING = "x-accel-buffering";
    /// Seconds after its last read or write at which the stream expires.
    STREAM_TTL = "stream-ttl";
    /// When the stream expires.
    STREAM_EXPIRES_AT = "stream-expires-at";
    /// The URL path of the stream to fork, or of a database's source.
    STREAM_FORKED_FROM = "stream-forked-from";
    /// Where a fork leaves its source; request.
    STREAM_FORK_OFFSET = "stream-fork-offset";
    /// Bytes or JSON messages after that offset; request.
    STREAM_FORK_SUB_OFFSET = "stream-fork-sub-offset";
    /// The protocol version.
    URSULA_PROTOCOL = "ursula-protocol";
    /// The cluster's ID.
    URSULA_CLUSTER_ID = "ursula-cluster-id";
    /// The largest request body.
    URSULA_MAX_REQUEST_BYTES = "ursula-max-request-bytes";
    /// The limit on a stream's chunks. Absent while the server takes none.
    HIGHWATER_MAX_CHUNKS = "highwater-max-chunks";
    /// The epoch under which the sender owns a database; request.
    HIGHWATER_OWNER_EPOCH = "highwater-owner-epoch";
    /// When the latest outage of a database's stream ended, in Unix milliseconds.
    HIGHWATER_OUTAGE_END = "highwater-outage-end";
    /// Its length in milliseconds.
    HIGHWATER_OUTAGE_MS = "highwater-outage-ms";
    /// The largest snapshot.
    URSULA_MAX_SNAPSHOT_BYTES = "ursula-max-snapshot-bytes";
    /// Parts that may be staged for one stream and not used.
    URSULA_MAX_STAGED_PARTS = "ursula-max-staged-parts";
    /// Bytes of these parts.
    URSULA_MAX_STAGED_BYTES = "ursula-max-staged-bytes";
    /// The node that leads the group.
    RAFT_LEADER_ID = "x-ursula-raft-leader-id";
    /// The leader's term.
    RAFT_TERM = "x-ursula-raft-term";
    /// The group that has no leader here.
    RAFT_GROUP = "x-ursula-raft-group";
    /// How many replicas have synced a write, out of how many.
    HIGHWATER_DURABILITY = "highwater-durability";
    /// Which origins may embed a response.
    CROSS_ORIGIN_RESOURCE_POLICY = "cross-origin-resource-policy";
    /// The browser's statement of where a request comes from.
    SEC_FETCH_SITE = "sec-fetch-site";
}

/// The value of every flag.
pub(crate) const TRUE: HeaderValue = HeaderValue::from_static("true");

/// `Cache-Control` for responses that must not be cached.
pub(crate) const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");
