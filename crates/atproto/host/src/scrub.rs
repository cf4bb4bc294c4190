//! Runs scrubs of the PDS's store, which read it back to detect corruption, and reports their results.

pub use crate::types::Scrub;

use crate::host::Host;
use crate::slot::lock;
use highwater_node::StorageFault;

fn summarize(ended_ms: u64, bytes: u64, faults: &[StorageFault]) -> Scrub {
    let describe = |fault: &StorageFault| format!("{}, byte {}: {}", fault.file, fault.position, fault.what);
    Scrub { ended_ms, bytes, faults: faults.len() as u64, listed: faults.iter().map(describe).collect() }
}

impl Host {
    /// Verifies the store now, bypassing the page cache. A server's node does this by itself. `pace` gets the size of each read
    /// and may sleep. Once it returns `false`, the scrub ends with `None`.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> Option<Scrub> {
        let (bytes, faults) = self.shared.storage.link()?.scrub(pace)?;
        let scrub = summarize(self.shared.clock.wall().0, bytes, &faults);
        lock(&self.shared.stats).scrub = Some(scrub.clone());
        Some(scrub)
    }

    /// The last complete scrub since the start.
    #[must_use]
    pub fn last_scrub(&self) -> Option<Scrub> {
        let (pass, faults) = self.shared.storage.link()?.scrubbed();
        let of_node = pass.map(|pass| summarize(pass.ended_ms.unwrap_or(0), pass.bytes, &faults));
        let requested = lock(&self.shared.stats).scrub.clone();
        of_node.into_iter().chain(requested).max_by_key(|scrub| scrub.ended_ms)
    }
}
