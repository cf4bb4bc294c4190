//! The columns of the table of codes.

/// What the table says about one code.
#[derive(Debug)]
#[non_exhaustive]
pub struct Row {
    /// The text with which messages, the status and the metrics name the code.
    pub name: &'static str,
    /// How callers treat the code.
    pub class: Class,
    /// How a command ends that fails with the code.
    pub exit: Exit,
    /// What has happened.
    pub meaning: &'static str,
    /// What the operator should do, in Markdown.
    pub remedy: &'static str,
}

/// A group of codes that callers treat alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Class {
    /// A setting is wrong, so no retry can help.
    Setting,
    /// The same request may succeed later.
    Outage,
    /// Replication is blocked until the credentials are accepted.
    Denied,
    /// Replication is blocked until an operator removes the cause.
    Blocked,
    /// Capture pauses, the gate holds, and both resume when the cause ends.
    Pause,
    /// The command can be repeated when the other process has ended.
    Busy,
    /// The program runs, but a restore could lack some of its writes.
    Unprotected,
    /// The database takes no more writes, and `protect` stops its program. No file is deleted.
    Stopped,
    /// Either may be the one that you want. The message's first choice loses nothing.
    Undecided,
    /// What was requested does not exist.
    Missing,
    /// Stored or local data cannot be read.
    Damage,
    /// The database stays protected.
    Warning,
    /// The operation did not succeed.
    Failure,
}

/// A command's exit status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exit {
    /// The operation failed.
    Failed = 1,
    /// The command line or a setting is wrong.
    Usage = 2,
    /// The requested object does not exist.
    NotFound = 3,
    /// The command can be repeated later.
    Later = 5,
}
