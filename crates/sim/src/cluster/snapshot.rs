//! Simulates a snapshot transfer between nodes. The receiver can report corruption, which makes the sender scrub its
//! files.

use bytes::Bytes;
use highwater_node::shard::Export;
use std::io;
use std::sync::mpsc::Sender;

pub(super) struct Snapshot {
    pub pin: Box<dyn Export>,
    /// The node that sends it.
    pub from: u64,
    /// Receives the sender's node ID if the snapshot is corrupt.
    pub corrupt: Sender<u64>,
}

impl Export for Snapshot {
    fn list(&self) -> Vec<(String, u64)> {
        self.pin.list()
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        self.pin.read(name, offset, length)
    }

    fn report_corrupt(&self) {
        self.corrupt.send(self.from).expect("the job is still running");
    }
}
