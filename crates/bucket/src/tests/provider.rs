//! Runs the protocol on a bucket in memory.

use crate::error::Result as Outcome;
use crate::protocol::{Log, Memory};
use highwater_objects::memory::MemoryStore;
pub use highwater_objects::memory::{Conditions, finish, pause};
use highwater_objects::seal::Sealer;
use std::sync::Mutex;

pub const PREFIX: &str = "app";

pub struct Provider {
    pub store: MemoryStore,
    pub sealer: Sealer,
}

impl Provider {
    pub fn new(seed: u64, conditions: Conditions) -> Self {
        Self { store: MemoryStore::new(seed, conditions), sealer: Sealer::new(None) }
    }

    pub fn below(&self, bound: u64) -> u64 {
        self.store.below(bound)
    }

    /// Runs an operation of the process that has this memory.
    pub async fn run<T>(
        &self,
        memory: &Mutex<Memory>,
        operation: impl AsyncFnOnce(&Log<'_>) -> Outcome<T>,
    ) -> Outcome<T> {
        let random = || self.store.draw();
        let incarnation = memory.lock().unwrap().root.as_ref().map(|root| root.incarnation);
        operation(&Log {
            objects: &&self.store,
            prefix: PREFIX,
            sealer: &self.sealer,
            form: Default::default(),
            memory,
            random: &random,
            incarnation,
        })
        .await
    }
}
