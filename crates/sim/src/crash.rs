//! The two ways in which a simulated process ends without a shutdown.

/// How a process goes down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashKind {
    /// The process dies; what it wrote stays in the page cache.
    Process,
    /// The machine dies; what was not synced may be gone.
    Power,
}
