//! A stream on any store, with no thread and no global state, for simulations.

use crate::backend::Handle;
use crate::connection::Connection;
use crate::stream::Stream;
use highwater_base::random::SplitMix;
use highwater_base::{Lock as _, Random as _};
use highwater_client::backend::Backend;
use highwater_client::exchange::PROGRESS_TIMEOUT;
use highwater_objects::Store;
use highwater_objects::seal::Sealer;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// One process's view of a stream. A restart, or another machine, is another value on the same store.
pub struct Standalone {
    stream: Arc<Stream>,
    /// Only the time since then matters.
    origin: Instant,
}

impl Standalone {
    /// `seed` must differ for each value on a store.
    pub fn new(store: Arc<dyn Store>, prefix: &str, seed: u64) -> Self {
        let random = Mutex::new(SplitMix::new(seed));
        let random = Box::new(move || random.locked().next_u64());
        let connection = Connection::new(store, Sealer::new(None), Arc::default(), |_| (), random);
        Self { stream: Arc::new(Stream::new(prefix, Arc::new(connection), prefix.to_owned())), origin: Instant::now() }
    }

    /// Serves a client's requests on the caller's thread.
    #[must_use]
    pub fn backend(&self) -> Arc<dyn Backend> {
        Arc::new(Handle { stream: Ok(self.stream.clone()), timeout: PROGRESS_TIMEOUT })
    }

    /// Does the owner's background work that is due at this simulated time.
    pub fn keep_up(&self, now_ms: u64) {
        let now = self.origin + Duration::from_millis(now_ms);
        self.stream.keep_up(now, PROGRESS_TIMEOUT);
        self.stream.audit(now, PROGRESS_TIMEOUT);
    }
}
