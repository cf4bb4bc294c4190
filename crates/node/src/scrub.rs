//! Scrubs a group (reads all its stored data to find corruption), and tracks scrub progress and known corruption.

use crate::api::{ScrubPass, ScrubStatus, StorageFault};
use crate::shard::{ShardCore, Token};
use highwater_base::{GroupId, Lock as _};
use highwater_disk::Disk;
use highwater_store::{Fault, IndexSlice, ScrubCursor, ScrubSlice, StoreReader, losses};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

/// Limit on listed faults; further ones are only counted. A missing file is one fault per stream in it.
const FAULTS_MAX: usize = 256;

#[derive(Clone, Copy)]
struct FaultOrigin {
    /// The last pass that found the fault.
    pass: u64,
    /// The object whose bytes are corrupt, if that is known.
    object: Option<u64>,
    /// Whether a restore has lost these bytes, so that no replica has them.
    is_accepted: bool,
}

struct FaultList {
    status: ScrubStatus,
    /// One for each listed fault.
    origins: Vec<FaultOrigin>,
    pass: u64,
    /// The last complete scrub of each group.
    groups: BTreeMap<u32, ScrubPass>,
}

/// The node's known corruption, shared between the threads that find it and the status page.
pub(crate) struct Faults {
    list: Mutex<FaultList>,
    /// Without one, no fault counts as a restore's loss.
    disk: Option<Arc<dyn Disk>>,
}

impl FaultList {
    /// Keeps the faults for which `keep` holds.
    fn retain(&mut self, keep: impl Fn(&StorageFault, FaultOrigin) -> bool) {
        let faults = std::mem::take(&mut self.status.faults);
        for (fault, origin) in faults.into_iter().zip(std::mem::take(&mut self.origins)) {
            if keep(&fault, origin) {
                self.status.faults.push(fault);
                self.origins.push(origin);
            }
        }
    }
}

impl Faults {
    pub fn new(bytes_per_second: u64) -> Self {
        let status = ScrubStatus { bytes_per_second, ..ScrubStatus::default() };
        Self {
            list: Mutex::new(FaultList { status, origins: Vec::new(), pass: 0, groups: BTreeMap::new() }),
            disk: None,
        }
    }

    pub fn on_disk(self, disk: Arc<dyn Disk>) -> Self {
        Self { disk: Some(disk), ..self }
    }

    /// The faults that a rebuild from another replica could repair.
    pub fn repairable(&self) -> Vec<StorageFault> {
        let known = self.lock();
        let faults = known.status.faults.iter().zip(&known.origins);
        faults.filter(|(_, origin)| !origin.is_accepted).map(|(fault, _)| fault.clone()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, FaultList> {
        self.list.locked()
    }

    pub fn status(&self) -> ScrubStatus {
        self.lock().status.clone()
    }

    /// Whether a stream has known corruption.
    pub fn is_corrupt(&self, path: &str) -> bool {
        self.lock().status.faults.iter().any(|fault| fault.stream.as_deref() == Some(path))
    }

    /// Drops the faults of a group whose files were replaced.
    pub fn forget(&self, group: u32) {
        self.lock().retain(|fault, _| fault.group != group);
    }

    /// Drops the faults of objects that were deleted or replaced, since nothing reads their bytes any more.
    pub fn forget_removed(&self, is_removed: impl Fn(GroupId, u64) -> bool) {
        self.lock()
            .retain(|fault, origin| !origin.object.is_some_and(|object| is_removed(GroupId(fault.group), object)));
    }

    pub fn began(&self, wall_ms: u64) {
        let mut known = self.lock();
        known.pass += 1;
        known.status.faults_unlisted = 0;
        known.status.running = Some(ScrubPass { began_ms: wall_ms, ..ScrubPass::default() });
    }

    pub fn read(&self, bytes: u64) {
        let mut known = self.lock();
        known.status.bytes += bytes;
        if let Some(running) = &mut known.status.running {
            running.bytes += bytes;
        }
    }

    pub fn group_ended(&self, group: u32, pass: ScrubPass) {
        self.lock().groups.insert(group, pass);
    }

    /// The last complete scrub of a group, and its known corruption.
    pub fn of_group(&self, group: u32) -> (Option<ScrubPass>, Vec<StorageFault>) {
        let known = self.lock();
        let faults = known.status.faults.iter().filter(|fault| fault.group == group);
        (known.groups.get(&group).copied(), faults.cloned().collect())
    }

    /// Finishes a pass. Faults that it did not find again were deleted or repaired, and are dropped.
    pub fn ended(&self, wall_ms: u64) -> Option<ScrubPass> {
        let mut known = self.lock();
        let pass = known.pass;
        known.retain(|_, origin| origin.pass == pass);
        let mut ended = known.status.running.take()?;
        ended.ended_ms = Some(wall_ms);
        ended.faults = known.status.faults.len() as u64 + known.status.faults_unlisted;
        known.status.last = Some(ended);
        Some(ended)
    }

    /// Records a fault, and logs it if it is new.
    pub fn note(&self, fault: StorageFault) {
        self.note_in(None, fault);
    }

    /// Like [`Self::note`], for a fault that is dropped when `object` is deleted.
    pub fn note_in(&self, object: Option<u64>, fault: StorageFault) {
        let is_accepted =
            self.disk.as_ref().is_some_and(|disk| losses::is_accepted(&**disk, fault.file.as_ref(), fault.position));
        let mut known = self.lock();
        let pass = known.pass;
        // WAL faults have no position here, so their descriptions distinguish them.
        let same = |known: &StorageFault| {
            (&known.file, known.position, known.group) == (&fault.file, fault.position, fault.group)
                && (fault.position > 0 || known.what == fault.what)
        };
        if let Some(index) = known.status.faults.iter().position(same) {
            known.origins[index] = FaultOrigin { pass, object: object.or(known.origins[index].object), is_accepted };
            return;
        }
        let StorageFault { group, file, position, what, stream, snapshot, from, to } = &fault;
        tracing::error!(
            event = "bytes_damaged",
            group,
            file,
            position,
            what,
            ?stream,
            snapshot,
            ?from,
            ?to,
            "stored data is corrupt; see docs/operations/corruption.md"
        );
        if let Some(running) = &mut known.status.running {
            running.faults += 1;
        }
        // Losses leave space for the faults that need a rebuild.
        if known.status.faults.len() >= if is_accepted { FAULTS_MAX / 2 } else { FAULTS_MAX } {
            known.status.faults_unlisted += 1;
        } else {
            known.status.faults.push(fault);
            known.origins.push(FaultOrigin { pass, object, is_accepted });
        }
    }
}

/// Provides the scrub with block locations. Each method returns `None` once the shard has stopped.
pub(crate) trait ScrubSource {
    fn index(&self, id: GroupId) -> Option<Option<IndexSlice>>;
    fn slice(&self, id: GroupId, from: ScrubCursor) -> Option<Option<ScrubSlice>>;
    /// The streams whose bytes these objects hold.
    fn streams(&self, id: GroupId, objects: Vec<Option<u64>>) -> Option<Vec<Option<(String, bool)>>>;
}

impl<T: Token> ScrubSource for ShardCore<T> {
    fn index(&self, id: GroupId) -> Option<Option<IndexSlice>> {
        Some(self.scrub_index(id))
    }

    fn slice(&self, id: GroupId, from: ScrubCursor) -> Option<Option<ScrubSlice>> {
        Some(self.scrub_slice(id, from))
    }

    fn streams(&self, id: GroupId, objects: Vec<Option<u64>>) -> Option<Vec<Option<(String, bool)>>> {
        Some(objects.into_iter().map(|object| object.and_then(|object| self.stream_of(id, object))).collect())
    }
}

/// Scrubs one group: its index, then every block. `pace` throttles and returns whether to continue. Returns the bytes
/// read, or `None` if interrupted.
pub(crate) fn scrub_group(
    id: GroupId,
    reader: &StoreReader,
    source: &dyn ScrubSource,
    pace: &mut dyn FnMut(u64) -> bool,
    known: &Faults,
) -> Option<u64> {
    let mut found = Vec::new();
    let mut bytes = 0;
    if let Some(index) = source.index(id)? {
        bytes = reader.scrub_index(&index, pace, &mut found);
        known.read(bytes);
    }
    let mut cursor = Some(ScrubCursor::default());
    while let Some(from) = cursor {
        let Some(slice) = source.slice(id, from)? else { break };
        let scrubbed = reader.scrub(&slice, pace, &mut found);
        cursor = scrubbed.next;
        bytes += scrubbed.bytes;
        known.read(scrubbed.bytes);
        report(id, source, known, &mut found)?;
        if !pace(0) {
            return None;
        }
    }
    report(id, source, known, &mut found)?;
    Some(bytes)
}

/// Records faults together with the names of their streams.
fn report(id: GroupId, source: &dyn ScrubSource, known: &Faults, found: &mut Vec<Fault>) -> Option<()> {
    if found.is_empty() {
        return Some(());
    }
    let objects = found.iter().map(|fault| fault.object.as_ref().map(|(key, _)| *key)).collect();
    let streams = source.streams(id, objects)?;
    for (fault, stream) in found.drain(..).zip(streams) {
        let (object, range) = fault.object.unzip();
        known.note_in(
            object,
            StorageFault {
                group: id.0,
                file: fault.path.display().to_string(),
                position: fault.position,
                what: fault.what,
                snapshot: stream.as_ref().is_some_and(|(_, snapshot)| *snapshot),
                stream: stream.map(|(path, _)| path),
                from: range.as_ref().map(|range| range.start),
                to: range.as_ref().map(|range| range.end),
            },
        );
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(position: u64) -> StorageFault {
        StorageFault {
            group: 1,
            file: "data".to_owned(),
            position,
            what: "bad".to_owned(),
            stream: None,
            snapshot: false,
            from: None,
            to: None,
        }
    }

    #[test]
    fn fault_is_listed_once_and_cleared_by_a_clean_scrub() {
        let faults = Faults::new(1);
        faults.note(fault(1));
        faults.began(10);
        (1..=3).for_each(|position| faults.note(fault(position)));
        faults.note(fault(2));
        assert_eq!(faults.ended(20).map(|pass| (pass.faults, pass.ended_ms)), Some((3, Some(20))));
        faults.began(30);
        faults.note(fault(2));
        assert_eq!(faults.status().faults.len(), 3, "nothing is forgotten before the scrub has seen everything");
        faults.ended(40);
        assert_eq!(faults.status().faults, [fault(2)]);
    }

    #[test]
    fn faults_over_the_list_limit_are_counted() {
        let faults = Faults::new(1);
        faults.began(1);
        (0..FAULTS_MAX as u64 + 5).for_each(|position| faults.note(fault(position)));
        let status = faults.status();
        assert_eq!((status.faults.len(), status.faults_unlisted), (FAULTS_MAX, 5));
        assert_eq!(faults.ended(2).map(|pass| pass.faults), Some(FAULTS_MAX as u64 + 5));
    }
}
