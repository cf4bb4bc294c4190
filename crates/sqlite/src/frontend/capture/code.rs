//! The codes of capture's errors.

use crate::local::bind::BindError;
use crate::local::engine::{OpenError, StopCode};
use crate::remote::repair::RepairError;
use crate::remote::replicator::StreamError;
use crate::remote::replicator::errors::ErrorKind;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    BacklogFull,
    BoundElsewhere,
    Busy,
    CaptureState,
    DatabaseMissing,
    DiskFull,
    ExclusiveLock,
    Exists,
    FileReplaced,
    InUse,
    Internal,
    Io,
    JournalMode,
    NotADatabase,
    NotEmpty,
    PageSize,
    Replica,
    StaleFile,
    Stopped(StopCode),
    SyncedTimeout,
    Undecided,
    UnexplainedChange,
    Unreachable,
}

impl Code {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::BacklogFull => "backlog_full",
            Self::BoundElsewhere => "bound_elsewhere",
            Self::Busy => "busy",
            Self::CaptureState => "capture_state",
            Self::DatabaseMissing => "database_missing",
            Self::DiskFull => "disk_full",
            Self::ExclusiveLock => "exclusive_lock",
            Self::Exists => "exists",
            Self::FileReplaced => "file_replaced",
            Self::InUse => "in_use",
            Self::Internal => "internal",
            Self::Io => "io",
            Self::JournalMode => "journal_mode",
            Self::NotADatabase => "not_a_database",
            Self::NotEmpty => "not_empty",
            Self::PageSize => "page_size",
            Self::Replica => "replica",
            Self::StaleFile => "stale_file",
            Self::Stopped(code) => code.as_str(),
            Self::SyncedTimeout => "synced_timeout",
            Self::Undecided => "undecided",
            Self::UnexplainedChange => "unexplained_change",
            Self::Unreachable => "unreachable",
        }
    }

    pub fn is(self, error: &RepairError) -> bool {
        error.code() == self.as_str()
    }
}

/// Whether the server could not be reached, or could not serve.
pub(super) fn is_outage(error: &RepairError) -> bool {
    matches!(error, RepairError::Stream(error) if error.kind() == ErrorKind::Unavailable) || Code::Unreachable.is(error)
}

/// Whether the credentials were refused.
pub(super) fn is_refusal(error: &RepairError) -> bool {
    matches!(error.code(), "forbidden" | "unauthorized")
}

/// Whether a running capture waits and tries again.
pub(super) fn is_temporary(error: &RepairError) -> bool {
    let local = [Code::BacklogFull, Code::DiskFull, Code::ExclusiveLock, Code::Io];
    is_outage(error) || local.iter().any(|code| code.is(error))
}

/// Whether an error of the mirror means that its files are corrupt, missing or mixed. A newer format is none of those.
pub(super) fn is_damage(error: &RepairError) -> bool {
    use crate::formats::meta::MetaError;
    use crate::local::log::ScanError;
    use std::io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    let RepairError::Stream(StreamError::Files(BindError::Open(error))) = error else { return false };
    match error {
        OpenError::Meta { error: MetaError::Version(_), .. }
        | OpenError::Damaged { damage: ScanError::Version { .. }, .. } => false,
        OpenError::Meta { error: MetaError::Io(error), .. }
        | OpenError::Damaged { damage: ScanError::Io(error), .. }
        | OpenError::Io { error, .. } => {
            matches!(error.kind(), InvalidData | NotFound | UnexpectedEof) || error.raw_os_error() == Some(libc::EIO)
        }
        OpenError::Missing { .. } | OpenError::Foreign { .. } | OpenError::Damaged { .. } | OpenError::Meta { .. } => {
            true
        }
        OpenError::NotBound { .. } | OpenError::Busy { .. } | OpenError::InUse { .. } | OpenError::Reset { .. } => {
            false
        }
    }
}

/// Whether a file is not what capture has left there.
pub(super) fn is_missing_or_mixed(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{AlreadyExists, InvalidData, NotFound, UnexpectedEof};
    matches!(error.kind(), AlreadyExists | InvalidData | NotFound | UnexpectedEof)
}

/// Whether something else has deleted or written files in the capture directory. A fault of the disk is not that.
#[must_use]
pub fn is_interference(error: &RepairError) -> bool {
    let RepairError::Stream(StreamError::Files(cause)) = error else { return false };
    match cause {
        BindError::Io(error) | BindError::Open(OpenError::Io { error, .. }) => is_missing_or_mixed(error),
        BindError::Exists { .. }
        | BindError::Elsewhere { .. }
        | BindError::Leftover { .. }
        | BindError::Open(OpenError::NotBound { .. }) => true,
        _ => is_damage(error),
    }
}
