//! Tells which of capture's errors pass, and which mean that its own files were damaged or changed.

use crate::local::bind::BindError;
use crate::local::engine::OpenError;
use crate::remote::repair::RepairError;
use crate::remote::replicator::StreamError;
use highwater_client::code::{Class, Coded as _};

/// Whether a running capture waits and tries again.
pub(super) fn is_temporary(error: &RepairError) -> bool {
    matches!(error.class(), Class::Outage | Class::Pause)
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
