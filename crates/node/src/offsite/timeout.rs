//! Puts a timeout on the calls of an object store. A directory on a hung mount has none of its own, and a round that
//! waited for it would keep deleted files on the disk.

use bytes::Bytes;
use highwater_store::cold::ChunkSource;
use highwater_store::{ColdError, ColdTier};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// The limit on calls that still hang. Each holds a thread, and perhaps a pack.
const HUNG_CALLS_MAX: usize = 2;
/// An upload makes progress whenever it has taken this much.
const CHUNK_BYTES: usize = 1 << 20;

pub(super) struct WithTimeout {
    store: Arc<dyn ColdTier>,
    timeout: Duration,
    /// Each running call holds a reference.
    running: Arc<()>,
}

impl WithTimeout {
    pub fn new(store: Arc<dyn ColdTier>, timeout: Duration) -> Self {
        Self { store, timeout, running: Arc::default() }
    }

    /// `call` reports its progress through its second argument, which starts the timeout again.
    fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn ColdTier, &dyn Fn()) -> Result<T, ColdError> + Send + 'static,
    ) -> Result<T, ColdError> {
        let timed_out = || ColdError::Unreachable(format!("no response within {} s", self.timeout.as_secs()));
        if Arc::strong_count(&self.running) > HUNG_CALLS_MAX {
            return Err(timed_out());
        }
        let store = Arc::clone(&self.store);
        let running = Arc::clone(&self.running);
        let (sender, receiver) = mpsc::channel();
        let spawned = std::thread::Builder::new().name("offsite-call".to_owned()).spawn(move || {
            let result = call(&*store, &|| drop(sender.send(None)));
            drop(running);
            drop(sender.send(Some(result)));
        });
        spawned.map_err(|error| ColdError::Unreachable(error.to_string()))?;
        loop {
            if let Some(result) = receiver.recv_timeout(self.timeout).map_err(|_| timed_out())? {
                return result;
            }
        }
    }
}

impl ColdTier for WithTimeout {
    fn put(&self, name: &str, bytes: u64, next_chunk: ChunkSource<'_>) -> Result<(), ColdError> {
        let mut chunks = Vec::new();
        while chunks.last().is_none_or(|chunk: &Bytes| !chunk.is_empty()) {
            chunks.push(next_chunk().map_err(|error| ColdError::Source(error.to_string()))?);
        }
        let mut chunks = chunks.into_iter();
        let name = name.to_owned();
        let mut rest = Bytes::new();
        self.call(move |store, progress| {
            store.put(&name, bytes, &mut || {
                progress();
                if rest.is_empty() {
                    rest = chunks.next().unwrap_or_default();
                }
                Ok(rest.split_to(rest.len().min(CHUNK_BYTES)))
            })
        })
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError> {
        let name = name.to_owned();
        self.call(move |store, _| store.read(&name, offset, length))
    }

    fn delete(&self, name: &str) -> Result<(), ColdError> {
        let name = name.to_owned();
        self.call(move |store, _| store.delete(&name))
    }

    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, ColdError> {
        let folder = folder.to_owned();
        self.call(move |store, _| store.list(&folder))
    }

    fn place(&self) -> String {
        self.store.place()
    }
}
