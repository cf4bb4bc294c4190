//! Limits how much of a mirror's log is sent.

use super::turns::Turns;
use crate::sys::guard::lock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, OnceLock};

/// `E` is the engine that has it.
pub(crate) struct Ceiling<E> {
    /// The last commit that may be sent.
    commit: AtomicU64,
    /// How far that may rise among the commits that were logged before the call.
    limit: Box<dyn Fn(&E) -> u64 + Send + Sync>,
}

impl<E> Ceiling<E> {
    pub fn at(commit: u64, limit: impl Fn(&E) -> u64 + Send + Sync + 'static) -> Self {
        Self { commit: commit.into(), limit: Box::new(limit) }
    }

    pub fn raise(&self, commit: u64) {
        self.commit.fetch_max(commit, SeqCst);
    }

    /// `logged` must be read before this call. A commit that is logged after the question is not covered by the answer.
    pub fn sendable(&self, engine: &E, logged: u64) -> u64 {
        if self.commit.load(SeqCst) < logged {
            self.raise(logged.min((self.limit)(engine)));
        }
        self.commit.load(SeqCst)
    }
}

/// A commit is sent once it is below both.
pub(crate) struct Ceilings<E> {
    /// A commit follows the files that it may name.
    pub files: OnceLock<Ceiling<E>>,
    /// A replacement follows the databases that may have the rows which it replaces.
    pub turn: OnceLock<Ceiling<E>>,
    /// No other lock is taken under this one, because other databases read it while they decide on their own turns.
    pub turns: Mutex<Turns>,
    /// Held while a turn is taken, so that no thread finds it taken before the other databases know of it.
    pub taking_turn: Mutex<()>,
}

impl<E> Ceilings<E> {
    pub fn none() -> Self {
        Self { files: OnceLock::new(), turn: OnceLock::new(), turns: Mutex::default(), taking_turn: Mutex::default() }
    }

    pub fn all(&self) -> impl Iterator<Item = &Ceiling<E>> {
        self.files.get().into_iter().chain(self.turn.get())
    }

    /// Holds the commits after this one again. The stream must have all others.
    pub fn lower(&self, commit: u64) {
        *lock(&self.turns) = Turns::default();
        self.all().for_each(|ceiling| ceiling.commit.store(commit, SeqCst));
    }
}
