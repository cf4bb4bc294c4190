//! The VFS's error type: a SQLite result code and a message.

use crate::sys::ffi::code;
use std::cell::Cell;
use std::ffi::c_int;
use std::io;

/// SQLite's result code, and a message for where SQLite can pass one on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// SQLite's (extended) result code.
    pub code: c_int,
    /// A code an application can switch on, a colon and an explanation; empty where the result code says it all.
    pub text: String,
}

impl Failure {
    /// A bare result code.
    #[must_use]
    pub fn code(code: c_int) -> Self {
        Self { code, text: String::new() }
    }

    /// A result code with its explanation.
    #[must_use]
    pub fn new(code: c_int, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    /// The system's error in an operation whose own result code is `code`; a full disk is `SQLITE_FULL`.
    #[must_use]
    pub fn io(code: c_int, what: &str, error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::StorageFull {
            return Self::new(code::FULL, format!("disk_full: {what}: {error}"));
        }
        Self::new(code, format!("io: {what}: {error}"))
    }

    /// Keeps this failure for [`take_cause`], as it is returned to SQLite.
    pub(crate) fn remember(&self, origin: Origin) {
        // A plain lock conflict must not be explained by an earlier `stale`. Other bare codes are not errors.
        if self.text.is_empty() && self.code != code::BUSY {
            return;
        }
        // A garbage collector may close another connection before the cause is fetched, and that meets a lock.
        let outlasts = |last: &Remembered| self.text.is_empty() && last.failure.code & 0xff != code::BUSY;
        // It fails only while the thread ends.
        let _ended = LAST.try_with(|last| {
            let kept = last.take().filter(outlasts);
            last.set(kept.or_else(|| Some(Remembered { failure: self.clone(), origin })));
        });
    }
}

/// Where a failure was returned to SQLite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A file operation. SQLite reports it in generic words, except for a pragma.
    File,
    /// An SQL function, whose message SQLite passes on.
    Function,
}

struct Remembered {
    failure: Failure,
    origin: Origin,
}

thread_local! {
    /// SQLite calls the extension on the statement's thread, so other threads' failures are never mixed in.
    static LAST: Cell<Option<Remembered>> = const { Cell::new(None) };
}

/// The code and explanation of the error that SQLite just reported on this thread, if the extension caused it.
///
/// The failure is then forgotten, so that it cannot explain a later error that SQLite raises itself.
pub(crate) fn take_cause(result: c_int, message: &str) -> Option<String> {
    let primary = |code: c_int| code & 0xff;
    let last = LAST.try_with(Cell::take).ok().flatten()?;
    let Failure { code, text } = &last.failure;
    let is_generic = last.origin == Origin::File && primary(*code) == primary(result) && *code != code::ERROR;
    let cause = (!text.is_empty() && (is_generic || text == message)).then(|| text.clone());
    // SQLite repeats an I/O error without calling the file again, until the connection's statements have ended.
    if primary(*code) == code::IOERR {
        last.failure.remember(last.origin);
    }
    cause
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_explains_only_its_own_error() {
        let full = Failure::io(code::IOERR_WRITE, "a write", &io::ErrorKind::StorageFull.into());
        full.remember(Origin::File);
        assert_eq!(std::thread::spawn(|| take_cause(code::FULL, "")).join().unwrap(), None);
        assert!(take_cause(code::FULL, "").is_some_and(|cause| cause.starts_with("disk_full: a write")));
        assert_eq!(take_cause(code::FULL, ""), None, "SQLite reports max_page_count with the same code");

        Failure::new(code::BUSY_SNAPSHOT, "stale: again").remember(Origin::File);
        Failure::code(code::BUSY).remember(Origin::File);
        assert_eq!(take_cause(code::BUSY, "database is locked"), None);

        for (message, cause) in [("usage: no", Some("usage: no")), ("fts5: syntax error", None)] {
            Failure::new(code::ERROR, "usage: no").remember(Origin::Function);
            assert_eq!(take_cause(code::ERROR, message).as_deref(), cause);
        }

        Failure::new(code::IOERR, "fenced: gone").remember(Origin::File);
        Failure::code(code::IOERR_SHORT_READ).remember(Origin::File);
        Failure::code(code::BUSY).remember(Origin::File);
        for _ in 0..2 {
            assert_eq!(take_cause(code::IOERR_READ, "disk I/O error").as_deref(), Some("fenced: gone"));
        }
    }
}
