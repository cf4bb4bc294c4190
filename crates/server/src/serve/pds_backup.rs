//! Adds the PDS to the node's backups.

use super::data::{PdsAbsence, pds_absence};
use bytes::Bytes;
use highwater_disk::OsDisk;
use highwater_host::Host;
use highwater_host::snapshot::Snapshot;
use highwater_node::{Handle, backup};
use std::path::Path;
use std::sync::Arc;

struct PdsFiles(Snapshot);

impl backup::pds::Files for PdsFiles {
    fn list(&self) -> Vec<(&str, u64)> {
        self.0.files().collect()
    }

    fn read(&self, path: &str, offset: u64, length: u64) -> std::io::Result<Bytes> {
        self.0.read(path, offset, length)
    }
}

/// Includes the PDS in the node's backups. It is taken from the runtime that `running` returns, or else from the PDS
/// leader or the data directory.
pub fn include_pds(handle: &Handle, data: &Path, running: impl Fn() -> Option<Host> + Send + Sync + 'static) {
    let data = data.to_owned();
    // The node owns this callback, so a strong reference would keep the node alive forever.
    let node = handle.downgrade();
    handle.back_up_pds_with(Box::new(move || {
        let handle = node().ok_or("the server is shutting down")?;
        let link = handle.pds();
        if !link.is_replicated() {
            match pds_absence(&data, link.node()).map_err(|error| error.to_string())? {
                // A node that replaces the first one cannot know whether that had a PDS, and assumes so.
                Some(PdsAbsence::Lost) if link.never_existed() => return Ok(None),
                Some(why) => return Err(why.to_string()),
                None => {}
            }
        }
        let now = highwater_pds::Micros(handle.wall().0.saturating_mul(1_000));
        let snapshot = match running() {
            Some(host) => Snapshot::of_running(&host),
            None => Snapshot::of_node(&link, Arc::new(OsDisk::new()), &data.join(backup::pds::PREFIX), now),
        };
        Ok(snapshot.map_err(|error| error.to_string())?.map(|snapshot| Box::new(PdsFiles(snapshot)) as _))
    }));
}
