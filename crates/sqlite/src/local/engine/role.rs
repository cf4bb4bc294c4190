//! The part that a file plays when an application runs on several machines.

use crate::formats::layout::Layout;
use highwater_disk::{Disk, OpenMode};
use serde::{Deserialize, Serialize};
use std::io;

/// The error of a write to a replica.
pub(crate) const REPLICA_WRITE: &str = "replica: this database is a read-only replica; send the write to the writer";

/// A file's role. It is stored in the `-highwater` directory, and so holds for every process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Role {
    /// It takes the stream over at its first write, and stops once another machine does.
    #[default]
    Single,
    /// It follows the stream live, and never writes.
    Replica,
    /// It follows the stream live, takes it over at a write, and becomes a standby again when it is replaced.
    Failover,
}

impl Role {
    /// In the order of their numbers in shared memory.
    pub(super) const ALL: [Self; 3] = [Self::Single, Self::Replica, Self::Failover];

    /// A file that cannot be read is an error, because a replica must not become writable.
    pub(crate) fn read(disk: &dyn Disk, layout: &Layout) -> io::Result<Self> {
        if !disk.exists(&layout.role())? {
            return Ok(Self::Single);
        }
        let mut bytes = [0; 64];
        let length = disk.open(&layout.role(), OpenMode::Read)?.read_at(&mut bytes, 0)?;
        serde_json::from_slice(&bytes[..length]).map_err(|error| {
            let text = format!(
                "{} is invalid ({error}); remove it, and open the database with a role",
                layout.role().display()
            );
            io::Error::new(io::ErrorKind::InvalidData, text)
        })
    }
}
