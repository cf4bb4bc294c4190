//! Gives a read the real files, program and store.

use super::pause::Pause;
use super::shared::Shared;
use crate::error::Result;
use crate::files::cut::{Piece, Reader};
use crate::files::entry::{Chunk, Hash, Pinned as _, Stat};
use crate::files::local::disk::Pin;
use crate::files::local::spool::Spool;
use crate::files::name::Name;
use crate::files::store::transfer;
use crate::files::store::writer::{Lease, Writer};
use crate::files::system::now_ms;
use crate::tree::classify::PRIVATE_FOLDER;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

/// For one cut, or one batch of uploads.
pub(super) struct OsReader {
    shared: Arc<Shared>,
    writer: Arc<Writer>,
    pub lease: Arc<Lease>,
    pause: Option<Arc<Pause>>,
}

impl OsReader {
    pub fn new(shared: &Arc<Shared>, writer: &Arc<Writer>) -> Self {
        Self { shared: shared.clone(), writer: writer.clone(), lease: writer.lease(), pause: None }
    }

    pub fn is_paused(&self) -> bool {
        self.pause.is_some()
    }
}

impl Reader for OsReader {
    type Pin = Pin;
    type Spool = Spool;

    fn now_ms(&self) -> u64 {
        now_ms()
    }

    fn pin(&mut self, name: &Name) -> io::Result<(Stat, Pin)> {
        self.shared.barrier.disk.pin(name)
    }

    fn read(&mut self, pin: &Pin, range: Range<u64>) -> io::Result<Vec<u8>> {
        // A long read must not look like an outage to the gate, or to a stop.
        self.shared.barrier.activity.progress.fetch_add(1, SeqCst);
        pin.read(range)
    }

    fn copy(&mut self, spool: &mut Spool, bytes: Vec<u8>) -> Option<Pin> {
        spool.add(&self.shared.barrier.disk.root.join(PRIVATE_FOLDER), bytes).map(Pin::Spooled)
    }

    fn suspend(&mut self) -> bool {
        if self.pause.is_none() {
            self.pause = self.shared.pauses.as_ref().and_then(|pauses| pauses.begin());
        }
        self.pause.is_some()
    }

    fn resume(&mut self) {
        self.pause = None;
    }

    fn is_stored(&self, hash: Hash) -> bool {
        self.writer.find(hash).is_some()
    }

    fn upload(&mut self, pieces: Vec<Piece<'_, Pin>>) -> Result<Vec<io::Result<Vec<Chunk>>>> {
        transfer::upload(&self.writer, &self.lease, pieces)
    }
}
