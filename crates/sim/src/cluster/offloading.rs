//! A cluster simulation scenario with an object store that is down or slow, and loses or damages objects.

use super::faults::{cut_all_power, heal, inject_transient_faults, pick_victim, provision};
use super::honesty::{DELAY_MS, problems};
use super::object_store::{Condition, ObjectStore};
use super::recovery::{CONTENT_TYPE, NoClients, PATH, set_up, stream};
use super::streams::read;
use super::world::scrub;
use super::world::{Cluster, STREAM_GROUPS, Workload};
use crate::invariants::{Checked, Invariant, hold};
use bytes::Bytes;
use highwater_base::Random as _;
use highwater_node::api::Severity;
use highwater_node::api::route::group_of;
use highwater_node::shard::Answer;
use highwater_node::{ColdOptions, ColdStatus};
use highwater_store::ReadError;
use highwater_stream::{Append, Operation};
use std::sync::Arc;

const EPISODES: u32 = 4;
const FILE_BYTES: u32 = 128 << 10;
const APPEND_BYTES: usize = 48 << 10;

/// How soon a deletion must free its space.
const FREEING_MS: u64 = 60_000;

/// How long after its start a node deletes no object.
const PROBATION_MS: u64 = 35_000;

struct Scenario<'a> {
    cluster: &'a mut Cluster,
    store: Arc<ObjectStore>,
    /// The byte that fills each acknowledged append.
    appended: Vec<u8>,
}

pub(super) fn faulty_object_store(cluster: &mut Cluster, _: &mut dyn Workload) -> Checked {
    let store = Arc::new(ObjectStore::new(cluster.random.next_u64()));
    cluster.config.store.file_bytes_max = FILE_BYTES;
    cluster.config.cold = Some(ColdOptions { local_bytes_max: 0, ..ColdOptions::new(store.clone()) });
    set_up(cluster)?;
    let mut scenario = Scenario { cluster, store, appended: Vec::new() };
    // More than 1 MiB, below which an idle group makes no checkpoint to free deleted data.
    scenario.append(24)?;
    scenario.check_recovery()?;
    for _ in 0..EPISODES {
        match scenario.cluster.draw_kind("object store fault", 5) {
            0 => scenario.outage()?,
            1 => scenario.timeouts()?,
            2 => scenario.replace_node()?,
            _ => scenario.damage()?,
        }
        scenario.check_recovery()?;
    }
    cut_all_power(scenario.cluster, &mut NoClients)?;
    scenario.check_recovery()?;
    scenario.delete_stream()
}

impl Scenario<'_> {
    fn append(&mut self, count: usize) -> Checked {
        for _ in 0..count {
            let byte = self.appended.len() as u8;
            stream(self.cluster, &Operation::Append(Append::plain(CONTENT_TYPE, vec![byte; APPEND_BYTES].into())))?;
            self.appended.push(byte);
            self.cluster.run_for(200, &mut NoClients)?;
        }
        Ok(())
    }

    fn read(&mut self, from: usize) -> Checked<Result<Bytes, ReadError>> {
        let request = |token| read(token, PATH, from as u64, true);
        self.cluster.call(&mut NoClients, group_of(PATH, STREAM_GROUPS).0, request, |threadless, answer| match answer {
            Answer::Read(Ok(Ok(located))) => Some(threadless.fetch(located).map(|read| read.body)),
            _ => None,
        })
    }

    /// Lets time pass, in which the nodes share their problems once a second.
    fn wait(&mut self, milliseconds: u64) -> Checked {
        for _ in 0..milliseconds / 1_000 {
            for process in self.cluster.up.values_mut() {
                process.threadless.report_problems();
            }
            self.cluster.run_for(1_000, &mut NoClients)?;
        }
        Ok(())
    }

    fn status(&self, node: u64) -> ColdStatus {
        self.cluster.up[&node].threadless.object_store_status().expect("every node has an object store")
    }

    fn objects_of(&self, node: u64) -> Vec<String> {
        let prefix = self.status(node).life;
        self.store.lock().objects.keys().filter(|name| name.starts_with(&prefix)).cloned().collect()
    }

    fn check_all_list(&self, code: &str) -> Checked {
        for node in self.cluster.up.keys() {
            let listed = problems(self.cluster, *node);
            hold(Invariant::StatusIsHonest, listed.iter().any(|problem| problem.code == code), || {
                format!("node {node} does not list {code}: {listed:#?}")
            })?;
        }
        Ok(())
    }

    /// Writes go on, status names the failure, and no replica takes it for corruption.
    fn outage(&mut self) -> Checked {
        self.cluster.note("object store down", 0);
        self.store.lock().condition = Condition::Down;
        self.append(4)?;
        let outage_ms = self.cluster.between(DELAY_MS..DELAY_MS + 5_000);
        self.wait(outage_ms)?;
        self.check_all_list("offload_failing")?;
        let read = self.read(0)?.map(|bytes| bytes.len());
        hold(Invariant::StatusIsHonest, matches!(read, Err(ReadError::Unreachable { .. })), || {
            format!("a read of offloaded data gave {read:?}")
        })?;
        self.wait(1_000)?;
        self.check_all_list("object_store_unreadable")?;
        self.check_no_corruption()
    }

    fn timeouts(&mut self) -> Checked {
        self.cluster.note("object store slow", 0);
        self.store.lock().condition = Condition::Slow;
        let count = self.cluster.between(3..9);
        self.append(count as usize)?;
        if self.cluster.chance(50) {
            self.wipe_node();
        }
        inject_transient_faults(self.cluster, &mut NoClients)
    }

    fn wipe_node(&mut self) -> u64 {
        let node = pick_victim(self.cluster);
        self.cluster.crash(node, true, 1);
        provision(self.cluster, node);
        node
    }

    /// The new replica's files must be offloaded as they arrive, which leaves none for the offloader.
    fn replace_node(&mut self) -> Checked {
        let node = self.wipe_node();
        self.cluster.note("replaced", node);
        heal(self.cluster, &mut NoClients)?;
        self.wait(DELAY_MS)?;
        let status = self.status(node);
        hold(Invariant::OffloadingWastesNoSpace, status.moved_files <= 1 && status.files > 1, || {
            format!("the replacement of node {node} stored its files locally: {status:?}")
        })
    }

    fn damage(&mut self) -> Checked {
        let node = pick_victim(self.cluster);
        let objects = self.objects_of(node);
        let name = self.cluster.pick(objects).expect("every node has offloaded files");
        let mut object = self.store.lock().objects.remove(&name).expect("it was listed");
        if self.cluster.chance(50) {
            self.cluster.note("object lost", node);
        } else {
            self.cluster.note("object damaged", node);
            // Several bytes, because a part of the file may be garbage.
            for byte in object.iter_mut().step_by(8 << 10).skip(1) {
                *byte ^= 1;
            }
            self.store.lock().objects.insert(name, object);
        }
        scrub(self.cluster, node);
        self.wait(1_000)?;
        self.check_all_list("replica_corrupt")?;
        if self.cluster.chance(50) {
            self.cluster.trace.count("faults during a repair");
            self.store.lock().condition = Condition::Slow;
            inject_transient_faults(self.cluster, &mut NoClients)?;
            self.store.lock().condition = Condition::Working;
            heal(self.cluster, &mut NoClients)?;
            // A process that restarted finds the damage again in its first scrub.
            scrub(self.cluster, node);
        }
        self.wait(1_000)
    }

    fn check_no_corruption(&self) -> Checked {
        for (node, process) in &self.cluster.up {
            let faults = process.threadless.scrub().faults;
            hold(Invariant::ReplicasAgree, faults.is_empty(), || format!("node {node} finds {faults:?}"))?;
        }
        Ok(())
    }

    /// Ends the faults. All data must be intact and offloaded, and status must name no problem.
    fn check_recovery(&mut self) -> Checked {
        self.store.lock().condition = Condition::Working;
        heal(self.cluster, &mut NoClients)?;
        self.wait(DELAY_MS)?;
        // A node that has just started deletes nothing until its claim to the generation has stood.
        if self.cluster.up.keys().any(|node| self.objects_of(*node).len() as u64 != self.status(*node).files) {
            self.wait(PROBATION_MS)?;
        }
        for node in self.cluster.up.keys() {
            let listed = problems(self.cluster, *node);
            hold(Invariant::StatusIsHonest, listed.iter().all(|problem| problem.severity == Severity::Notice), || {
                format!("everything works, and node {node} lists {listed:#?}")
            })?;
            let (status, objects) = (self.status(*node), self.objects_of(*node));
            let is_offloaded = status.local_bytes <= 2 * u64::from(FILE_BYTES);
            hold(Invariant::OffloadingWastesNoSpace, is_offloaded && objects.len() as u64 == status.files, || {
                format!("node {node} has {status:?} and {objects:#?}")
            })?;
        }
        self.check_no_corruption()?;
        self.check_stream()
    }

    fn check_stream(&mut self) -> Checked {
        let mut stored = Vec::new();
        loop {
            let read = self.read(stored.len())?;
            let bytes = read.map_err(|error| Invariant::AcknowledgedIsThere.violation(error.to_string()))?;
            if bytes.is_empty() {
                break;
            }
            stored.extend_from_slice(&bytes);
        }
        // An append whose response was lost is repeated, and may be stored twice.
        let mut appends = Vec::from_iter(stored.chunks(APPEND_BYTES));
        appends.dedup();
        let expected = Vec::from_iter(self.appended.iter().map(|byte| vec![*byte; APPEND_BYTES]));
        hold(Invariant::AcknowledgedIsThere, appends == expected, || {
            format!("the stream's {} appends differ from the {} that were acknowledged", appends.len(), expected.len())
        })
    }

    fn delete_stream(&mut self) -> Checked {
        stream(self.cluster, &Operation::Delete { incarnation: None })?;
        self.wait(FREEING_MS)?;
        let left = Vec::from_iter(self.cluster.up.keys().flat_map(|node| self.objects_of(*node)));
        hold(Invariant::OffloadingWastesNoSpace, left.is_empty(), || format!("a deleted stream left {left:#?}"))
    }
}
