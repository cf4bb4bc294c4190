//! Every code, with its name, class, exit status, meaning and remedy.

use super::row::{Class, Exit, Row};

macro_rules! codes {
    ($($variant:ident $name:literal $class:ident $exit:ident $meaning:literal $remedy:literal;)+) => {
        /// Why an operation on a database failed, or why a database is not protected.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Code {
            $(#[doc = $meaning] $variant,)+
        }

        /// The rows are in the order of the variants.
        pub(super) static TABLE: &[(Code, Row)] = &[$((
            Code::$variant,
            Row { name: $name, class: Class::$class, exit: Exit::$exit, meaning: $meaning, remedy: $remedy },
        ),)+];
    };
}

codes! {
    Url "url" Setting Usage
        "The URL is wrong. Nothing is retried."
        "Correct it as the message says.";
    TokenFile "token_file" Setting Usage
        "The API key or its file cannot be used."
        "Correct `HIGHWATER_TOKEN_FILE` or `HIGHWATER_TOKEN`. An open database keeps committing meanwhile.";
    CaFile "ca_file" Setting Usage
        "The trusted certificates or the server's certificate cannot be used."
        "Correct `HIGHWATER_CA_FILE`. An unreadable file fails an open, and a rejected certificate only blocks \
         replication.";
    InvalidOption "invalid_option" Setting Usage
        "An option has a value that cannot be used."
        "Correct the option that the message names.";
    WrongDeployment "wrong_deployment" Setting Usage
        "The URL is marked for another deployment. The start fails, or the program is stopped after an outage."
        "Use another URL for a copy, or [give the URL's name](../databases/capture.md#keep-other-starts-away).";

    Unreachable "unreachable" Outage Later
        "The server did not respond."
        "Check the network, and that the server runs.";
    Unavailable "unavailable" Outage Later
        "The server or the bucket cannot serve the request now."
        "Check the network, and the server or the bucket.";

    Unauthorized "unauthorized" Denied Failed
        "The API key is missing, unknown, revoked or expired."
        "Update the file in `HIGHWATER_TOKEN_FILE`. Changing `HIGHWATER_TOKEN` needs a restart.";
    Forbidden "forbidden" Denied Failed
        "The API key or the credentials do not cover this stream."
        "Use the scopes `create,append,read,snapshot`, with `send` for jobs, and a matching prefix. For a bucket, \
         check its [permissions](../operations/buckets.md#credentials).";

    PaymentRequired "payment_required" Blocked Failed
        "The storage quota is exceeded."
        "Raise the quota or delete streams.";
    RequestTooLarge "request_too_large" Blocked Failed
        "A proxy limits bodies to under 4 KiB."
        "Raise its limit.";
    Redirected "redirected" Blocked Failed
        "The URL redirects."
        "Use the target URL or remove the redirect.";
    WrongCluster "wrong_cluster" Blocked Failed
        "Another cluster is at this address."
        "Correct the address.";
    NoServerIdentity "no_server_identity" Blocked Failed
        "The address is not a Highwater server's, or a proxy strips headers."
        "Correct the address or the proxy.";
    ProtocolMismatch "protocol_mismatch" Blocked Failed
        "The server and the extension are incompatible."
        "Use the same release.";
    Rejected "rejected" Blocked Failed
        "The stream holds other data, or the request was rejected for another reason."
        "Read the message, or the status's last error.";

    BacklogFull "backlog_full" Pause Failed
        "The unsent commits have reached `--max-pending-bytes`, which is 64 MiB by default."
        "Bring the bucket or the server back.";
    DiskFull "disk_full" Pause Failed
        "The database's disk is full."
        "Free some space.";
    ExclusiveLock "exclusive_lock" Pause Later
        "The file is locked exclusively and has no journal file."
        "Turn off exclusive locking, or use a journal mode other than `MEMORY` and `OFF`. If the writer keeps a \
         `FILE.lock` instead, replication [goes on](databases.md#journal-modes).";
    Io "io" Pause Failed
        "A local file cannot be read or written."
        "Correct what the message names.";

    Busy "busy" Busy Later
        "Another process has the database open exclusively, or is capturing it."
        "Stop that process.";
    InUse "in_use" Busy Later
        "A program has the file open without the extension."
        "Stop that program.";

    Retrying "retrying" Unprotected Failed
        "The bucket or the server is unreachable, busy or starting, or the token file is unreadable."
        "Read the last error. With a server, check `highwater health`.";
    Stalled "stalled" Unprotected Failed
        "Uploads hang."
        "Check the network, and the server or the bucket.";
    Local "local" Unprotected Failed
        "The replicator cannot use its local files."
        "Read the last error.";
    Stale "stale" Unprotected Failed
        "This file no longer shows its stream."
        "Read the last error, which [names the \
         cause](../databases/troubleshooting.md#a-copy-does-not-follow-its-stream).";
    SyncedTimeout "synced_timeout" Unprotected Later
        "The stream did not confirm the last writes in time."
        "Keep the local files. End the outage, and start again or run `highwater db push`.";
    FirstUpload "first_upload" Unprotected Failed
        "Nothing can be restored yet, and the gate holds."
        "Wait, and keep the machine.";
    GateOpen "gate_open" Unprotected Failed
        "`--gate-max-wait` lets responses pass, and their commits exist only on this disk."
        "Keep the machine, and [end the outage](../databases/outage.md).";
    NotCaptured "not_captured" Unprotected Failed
        "Capture is not running, and the file may have newer commits."
        "Start it, or run `highwater db push FILE`.";
    DatabaseUnused "database_unused" Unprotected Failed
        "The program has not opened the database. The warning comes within 10 s of the first response, and then \
         every minute. With `--files` and no gate, it comes a minute after the start."
        "Give `protect` the program's path. On Linux, the warning names the SQLite files that the program has open.";
    WalElsewhere "wal_elsewhere" Unprotected Failed
        "A program has opened the database through a link or a mount of the file alone, and keeps its `-wal` beside \
         that name. Its commits are not replicated, and the gate holds responses until it closes the database."
        "Give every program the file's real path, or mount the file's folder.";
    Uncovered "uncovered" Unprotected Failed
        "A path of the directory may take commits that are not replicated. The gate does not hold for it."
        "Move the database into the directory, or use `--also` or `--exclude`.";
    UnexplainedChange "unexplained_change" Unprotected Failed
        "Something wrote into the file outside SQLite, or the disk has changed it. Nothing more is replicated, and \
         the gate holds. If the check after a restart finds it, the program is stopped."
        "Stop the program and start again. Behind a gate, that restores the stream's database and sets the file \
         aside. Without one, it keeps an intact file: move it away first to restore instead.";
    RollbackUnfinished "rollback_unfinished" Unprotected Failed
        "A rollback of the directory was interrupted, and the start could not finish it. Or another disk's \
         `--adopt` was not stored whole."
        "Keep the directory as it is with `highwater db dismiss URL`, or run the rollback again.";
    FilesPending "files_pending" Unprotected Failed
        "Files are still uploading in the background."
        "Wait. The gate [does not hold for them](../databases/files.md#what-the-gate-does-not-wait-for).";
    FilesBehind "files_behind" Unprotected Failed
        "Files change faster than they are uploaded."
        "Wait. If it lasts, exclude caches and temporary folders.";
    FilesBusy "files_busy" Unprotected Failed
        "A file changes during every read, so its last stored version stays."
        "Add [`--files-pause`](../databases/files.md#busy-files) for a store, or exclude a cache.";
    FilesMapped "files_mapped" Unprotected Failed
        "A process can write a file through a memory mapping, which the gate cannot see."
        "Turn that off in the program, accept the lag with `--files-log`, or exclude the file.";
    FilesUnreadable "files_unreadable" Unprotected Failed
        "A path cannot be read, or is past a limit."
        "Correct what the message names, or exclude the path. See the [limits](../databases/files.md#limits).";

    Fenced "fenced" Stopped Failed
        "Another machine has taken the stream over, or `db rollback` or `db move` was run. `protect` exits with \
         100."
        "Run only one machine. A restart [catches up](databases.md#what-a-start-does), and takes the stream back.";
    Expired "expired" Stopped Failed
        "This writer's epoch has expired, and the stream has newer writes."
        "Do as for `fenced`.";
    History "history" Stopped Failed
        "The server was restored from a backup, so the local file may be newer."
        "[Continue from the file](../operations/restore.md#continue-from-a-surviving-database) with `highwater db \
         rejoin FILE`, or restore to another path.";
    Recreated "recreated" Stopped Failed
        "The stream was deleted and created again, perhaps during a read."
        "Follow the message: [move the file to a new \
         stream](../databases/troubleshooting.md#move-a-database-to-a-new-stream), or restore to another path.";
    ForeignWrite "foreign_write" Stopped Failed
        "Something else wrote to the stream, to a bound file or to capture's private copy."
        "Stop that program. A start of `protect` rebuilds its copy. [Adopt a changed \
         file](../databases/troubleshooting.md#another-program-wrote-the-file), and replace a changed stream with a \
         new one.";
    LogFailed "log_failed" Stopped Failed
        "The commit log cannot be written. In a protected directory it is rebuilt at once."
        "Start again. If that fails, keep the files and restore.";
    FileReplaced "file_replaced" Stopped Failed
        "The database or its directory was deleted or replaced while it was in use."
        "Start again to restore the database, or with `--adopt` to keep the new file. If the message names the \
         `-wal`, check whether the program [copies its open database](databases.md#file-backups).";
    OtherOwner "other_owner" Stopped Failed
        "The program has used a database whose URL belongs to another application."
        "Move one of the two with `db move`. If the other directory is no longer used, delete its stream \
         `URL/.protect`.";
    Closed "closed" Stopped Failed
        "The database was closed, or its stream takes no more writes."
        "Open the database again, or use the URL that it has moved to.";

    NotEmpty "not_empty" Undecided Failed
        "The stream already holds another database."
        "Restore that database, or use another URL.";
    Undecided "undecided" Undecided Failed
        "Nothing shows whether the file or the stream is newer."
        "Follow the message.";
    BoundElsewhere "bound_elsewhere" Undecided Failed
        "The file is replicated to another URL."
        "Use that URL, or follow the message.";
    OtherStream "other_stream" Undecided Failed
        "The URL serves another stream than the file's, or an older copy of it."
        "Correct the URL.";
    StaleFile "stale_file" Undecided Failed
        "The file is older than its stream."
        "Start `protect`, which sets the file aside and restores the database.";
    UnverifiedFile "unverified_file" Undecided Failed
        "A start has set the file aside, because it is damaged or may lack replicated commits."
        "Compare the file in `lost/` with the restored database before you delete it.";
    CommitsMissing "commits_missing" Undecided Failed
        "The application did not close the database, so the file may lack its last commits."
        "Restore those commits to another file, and then add `--force`.";

    NotBound "not_bound" Missing NotFound
        "The file has no stream."
        "Bind it, or run its program under `highwater protect`.";
    NotFound "not_found" Missing NotFound
        "The stream or the requested commit does not exist."
        "Correct the URL or the commit.";
    Empty "empty" Missing NotFound
        "The stream holds no commit yet."
        "Wait for the writer's first upload.";
    EmptyStream "empty_stream" Missing NotFound
        "A restore found no complete commit."
        "Wait for the writer's first upload.";
    DatabaseMissing "database_missing" Missing NotFound
        "The file does not exist. A start fails instead of running on nothing because of `--must-exist`, a \
         Litestream replica, or an unfinished upload or move. As a verdict, a part of the directory was lost, or was not \
         restored by a start in an outage."
        "Correct the path or the URL, or bring the database as the message says.";
    Retained "retained" Missing Failed
        "Retention has removed the requested commit or time."
        "Choose a point that `highwater db history URL` shows.";

    Damaged "damaged" Damage Failed
        "Stored data is missing or corrupt. Under `protect`, the gate may hold."
        "Keep the local files. A running writer [repairs a bucket](../databases/bucket.md#damage) with its next \
         snapshot, whose error `db status` shows.";
    ServerLostData "server_lost_data" Damage Failed
        "The stream lacks commits that it has acknowledged."
        "Keep the local files. If the server cannot recover the data, [move the database to a new \
         stream](../databases/troubleshooting.md#move-a-database-to-a-new-stream).";
    LogDamaged "log_damaged" Damage Failed
        "The local commit log is corrupt."
        "Keep the files, and restore to another path.";
    MetaDamaged "meta_damaged" Damage Failed
        "The record that binds the file to its stream cannot be read."
        "Keep the files, and restore to another path.";
    CaptureState "capture_state" Damage Failed
        "Capture's state file is unreadable, or a later release wrote it."
        "Correct its permissions, or use that release.";
    NotADatabase "not_a_database" Damage Failed
        "The file is not an intact SQLite database."
        "Correct the path, or move the file away to restore it.";

    LargeWal "large_wal" Warning Failed
        "The `-wal` is not being checkpointed, which capture leaves to the program."
        "Remove `PRAGMA wal_autocheckpoint=0`, or end long read transactions.";
    SnapshotTooLarge "snapshot_too_large" Warning Failed
        "The server takes no snapshot of this size, so all history is kept."
        "Upgrade the server to one that stores snapshots in chunks.";

    Exists "exists" Failure Failed
        "The target holds a database, or a leftover file of one."
        "Choose another target, or move that file away.";
    HotJournal "hot_journal" Failure Failed
        "The file has the journal of an interrupted transaction."
        "Open the file once with SQLite, which rolls it back.";
    JournalMode "journal_mode" Failure Failed
        "The extension needs WAL mode, and a switch from outside would break the file's page checksums or \
         encryption."
        "Run `PRAGMA journal_mode=WAL` in the program first.";
    PageSize "page_size" Failure Failed
        "The file has another page size than its stream."
        "Bind a copy of the file to a new stream.";
    Replica "replica" Failure Failed
        "The file is a read-only replica."
        "Make the change on the writer.";
    Forked "forked" Failure Failed
        "A child process used its parent's connection."
        "Open the database again in the child.";
    Unsupported "unsupported" Failure Failed
        "The server or this SQLite cannot do what was requested."
        "Read the message.";
    OutboxUnsent "outbox_unsent" Failure Later
        "Jobs stay in the outbox."
        "Correct the cause, and run `highwater db push`.";
    Internal "internal" Failure Failed
        "Highwater has met a bug."
        "Start again, and report the message.";
    Other "other" Failure Failed
        "The failure has no code of its own."
        "Read the message.";
}
