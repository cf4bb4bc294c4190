//! The commands' part of invariant 14: no result has a file that follows a commit which its database lacks.

use super::Stored;
use crate::files::catalog::Change;
use crate::files::last_commits::LastCommits;
use crate::files::name::Name;
use crate::files::system::now_ms;

impl Stored {
    /// The databases whose last commits preceded these files, and may never have been stored.
    #[must_use]
    pub fn awaited_databases(&self) -> Vec<String> {
        self.catalog.awaited_databases().into_iter().map(Name::to_string).collect()
    }

    /// Whether this database was deleted after commits that may never have been stored.
    #[must_use]
    pub fn may_return(&self, database: &str) -> bool {
        Name::parse(database.as_bytes()).is_some_and(|name| self.catalog.may_return(&name))
    }

    /// Whether this database [may return](Self::may_return), and does not beside these commits.
    #[must_use]
    pub fn stays_deleted(&self, database: &str, last: &LastCommits) -> bool {
        let is_return = |it: &Change| matches!(it, Change::ForgetDeletion(name) if name.bytes() == database.as_bytes());
        self.may_return(database)
            && self.catalog.resolve(last, now_ms()).is_none_or(|it| !it.cut.changes.iter().any(is_return))
    }

    /// Goes back to the files that fit these databases, and says what that leaves out. It writes nothing.
    pub fn follow_commits(&mut self, last: &LastCommits) {
        if let Some(resolution) = self.catalog.resolve(last, now_ms()) {
            resolution.report(self.store.url());
            self.catalog.apply(&resolution.cut);
        }
    }
}
