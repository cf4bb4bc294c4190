//! Limits how much of a mirror's log is sent.

use super::Engine;
use super::turns::Turns;
use crate::sys::guard::lock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, OnceLock};

pub(crate) struct Ceiling {
    /// The last commit that may be sent.
    commit: AtomicU64,
    /// How far that may rise among the commits that were logged before the call.
    limit: Box<dyn Fn(&Engine) -> u64 + Send + Sync>,
}

impl Ceiling {
    pub fn at(commit: u64, limit: impl Fn(&Engine) -> u64 + Send + Sync + 'static) -> Self {
        Self { commit: commit.into(), limit: Box::new(limit) }
    }

    pub fn raise(&self, commit: u64) {
        self.commit.fetch_max(commit, SeqCst);
    }

    /// `logged` must be read before this call. A commit that is logged after the question is not covered by the answer.
    pub fn sendable(&self, engine: &Engine, logged: u64) -> u64 {
        if self.commit.load(SeqCst) < logged {
            self.raise(logged.min((self.limit)(engine)));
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
    /// No other lock is taken under this one, because other databases read it while they decide on their own turns.
    pub turns: Mutex<Turns>,
    /// Held while a turn is taken, so that no thread finds it taken before the other databases know of it.
    pub taking_turn: Mutex<()>,
}

impl Ceilings {
    pub fn all(&self) -> impl Iterator<Item = &Ceiling> {
        self.files.get().into_iter().chain(self.turn.get())
    }

    /// Holds the commits after this one again. The stream must have all others.
    pub fn lower(&self, commit: u64) {
        *lock(&self.turns) = Turns::default();
        self.all().for_each(|ceiling| ceiling.commit.store(commit, SeqCst));
    }
}
