//! Calls that differ between Linux and macOS. Both modules have the same functions.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
mod mount_table;
// Compiled everywhere, so that every build type-checks it.
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), expect(dead_code))]
mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
pub(crate) use mount_table::MountTable;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use portable::*;

/// What a watcher reports of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Watch {
    /// Each entry of a directory that appears, disappears or is closed after writing.
    Entries,
    /// Also each write to one of them.
    EntriesAndWrites,
    /// Also each change of an entry's mode, owner or times.
    Everything,
    /// Only each [`Use`] of an entry.
    Uses,
    /// A file, once: when it is written, renamed or deleted, or gets another mode.
    NextChange,
    /// The same, or else when it is opened.
    NextUse,
}

/// What a process has done with a file, whether it reads or writes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), expect(dead_code))]
pub(crate) enum Use {
    Opened,
    /// Its last descriptor and its last mapping are gone.
    Closed,
}

/// What an event shows of a file's writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), expect(dead_code))]
pub(crate) enum Writing {
    /// It has written, and still has the file open.
    GoesOn,
    /// It has closed the file.
    Ended,
}

/// What an event says of its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// It was created, or a file was renamed to it.
    Entry,
    /// It was deleted, or renamed to another.
    Removal,
    Write,
    /// A descriptor that could write was closed.
    Close,
}

impl Change {
    /// Whether the path may have another file now, or none.
    pub fn is_of_name(self) -> bool {
        matches!(self, Self::Entry | Self::Removal)
    }
}
