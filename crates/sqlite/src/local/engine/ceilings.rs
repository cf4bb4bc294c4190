//! Limits how much of a mirror's log is sent.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

pub(crate) struct Ceiling {
    /// The last commit that may be sent.
    commit: AtomicU64,
    /// Whether all commits that were logged before the call may be.
    is_open: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Ceiling {
    pub fn at(commit: u64, is_open: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { commit: commit.into(), is_open: Box::new(is_open) }
    }

    pub fn raise(&self, commit: u64) {
        self.commit.fetch_max(commit, SeqCst);
    }

    /// `logged` must be read before this call. A commit that is logged after the question is not covered by the answer.
    pub fn sendable(&self, logged: u64) -> u64 {
        if self.commit.load(SeqCst) < logged && (self.is_open)() {
            self.raise(logged);
        }
        self.commit.load(SeqCst)
    }
}

/// A commit is sent once it is below both.
#[derive(Default)]
pub(crate) struct Ceilings {
    /// A commit follows the files that it may name.
    pub files: OnceLock<Ceiling>,
    /// A replacement follows the databases that may have the rows which it replaces.
    pub turn: OnceLock<Ceiling>,
}

impl Ceilings {
    pub fn all(&self) -> impl Iterator<Item = &Ceiling> {
        self.files.get().into_iter().chain(self.turn.get())
    }

    /// Holds the commits after this one again. The stream must have all others.
    pub fn lower(&self, commit: u64) {
        self.all().for_each(|ceiling| ceiling.commit.store(commit, SeqCst));
    }
}
