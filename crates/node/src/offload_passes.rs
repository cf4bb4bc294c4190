//! Moves data files to the object store and deletes unreferenced objects. It also downloads (recalls) files that are at
//! least half garbage, so that they can be compacted.
//!
//! A *pass* handles one file at a time, and ends at the first failure. A thread runs the passes in production, and the
//! simulator runs them between other events.

use crate::api::ColdOptions;
use crate::api::config::Config;
use crate::data_dir::copy_marker::CopyMarker;
use crate::data_dir::rehearsal;
use crate::divergent;
use crate::offload::{Cold, GenerationFile, Holder};
use crate::open::Opened;
use crate::runtime::stores::DISCARDED;
use highwater_base::planted::{Bug, active};
use highwater_base::random::SplitMix;
use highwater_base::{Backoff, Millis, Random};
use highwater_disk::Disk;
use highwater_store::cold::DiscardedObjects;
use highwater_store::{ColdPlan, Erased, MoveError, Pace, StoreReader, UploadId};
use std::path::PathBuf;
use std::sync::Arc;

/// The range of the backoff after failures, in milliseconds.
const RETRY_MS: Backoff = Backoff { min: 1_000, max: 10_000 };

/// Why a pass ended early.
enum PassError {
    Stopped,
    Failed(String),
}

impl PassError {
    fn failed(error: impl ToString) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<MoveError> for PassError {
    fn from(error: MoveError) -> Self {
        match error {
            MoveError::Stopped => Self::Stopped,
            other => Self::failed(other),
        }
    }
}

/// A group's reader and offload plan.
pub(crate) struct Planned {
    pub reader: StoreReader,
    pub plan: ColdPlan,
}

/// The state that a node keeps between its passes.
pub(crate) struct OffloadPasses {
    pub options: ColdOptions,
    pub cold: Cold,
    disk: Arc<dyn Disk>,
    data: PathBuf,
    looks_restored: bool,
    /// A directory that looks like a copy, or was found to be one, may share objects with the original.
    holds_erasures: bool,
    holder: Holder,
    nonces: SplitMix,
    wait_ms: u64,
    retry_ms: u64,
}

impl OffloadPasses {
    /// `None` if the node has no object store, or may not write to it.
    pub fn new<T>(config: &Config, disk: &Arc<dyn Disk>, opened: &Opened<T>, random: &mut dyn Random) -> Option<Self> {
        let options = config.cold.clone().filter(|_| !rehearsal::is_on())?;
        let cold = opened.cold.clone()?;
        let mut nonces = SplitMix::new(random.next_u64());
        Some(Self {
            holder: Holder::new(cold.generation, cold.is_new, nonces.next_u64()),
            cold,
            disk: Arc::clone(disk),
            data: config.data.clone(),
            looks_restored: opened.looks_restored,
            holds_erasures: opened.looks_restored,
            nonces,
            wait_ms: options.interval_ms.min(RETRY_MS.min),
            retry_ms: RETRY_MS.min,
            options,
        })
    }

    /// The pause before the next pass.
    pub fn wait_ms(&self) -> u64 {
        self.wait_ms
    }

    /// Runs one pass over all groups, and records its result in the status.
    pub fn run(&mut self, groups: Vec<Planned>, wall: Millis, pace: Pace<'_>) {
        match self.pass(groups, pace) {
            Ok(()) => {
                self.wait_ms = self.options.interval_ms;
                self.retry_ms = RETRY_MS.min;
                if self.cold.status.succeeded() {
                    let place = self.options.store.0.place();
                    tracing::info!(event = "object_store_recovered", place, "the object store is available again");
                }
            }
            Err(PassError::Stopped) => {}
            Err(PassError::Failed(error)) => {
                if !active(Bug::HideObjectStoreFailure) && self.cold.status.failed(wall.0, &error) {
                    tracing::warn!(event = "object_store_failed", %error, "cannot offload files to the object store; retrying with backoff");
                }
                self.wait_ms = self.retry_ms;
                self.retry_ms = RETRY_MS.after(self.retry_ms);
            }
        }
    }

    fn pass(&mut self, groups: Vec<Planned>, pace: Pace<'_>) -> Result<(), PassError> {
        self.holds_erasures =
            self.looks_restored || self.holder.is_displaced() || CopyMarker::exists(&*self.disk, &self.data);
        let mut local_bytes = groups.iter().map(|group| group.plan.local_bytes).sum();
        let mut status = self.cold.status.lock();
        status.local_bytes = local_bytes;
        status.files = groups.iter().map(|group| group.plan.cold_files).sum();
        status.bytes = groups.iter().map(|group| group.plan.cold_bytes).sum();
        status.erasures_held = self.holds_erasures;
        drop(status);
        // Also when there is no work, so that a problem shows before the object store is needed.
        self.cold.tier.claim().map_err(PassError::failed)?;
        self.check_holder()?;
        self.holder.count_pass();
        for Planned { reader, plan } in &groups {
            for file in plan.erasable.iter().filter(|_| self.may_erase()) {
                self.count_erasure(reader.erase(*file, self.cold.generation)?);
            }
            for file in &plan.recalls {
                local_bytes += self.recall(reader, *file, pace)?;
                self.check_holder()?;
            }
        }
        self.move_oldest(&groups, local_bytes, pace)?;
        self.erase_discarded(pace)
    }

    fn may_erase(&self) -> bool {
        !self.holds_erasures && self.holder.may_delete()
    }

    /// Gives the generation up if another server turns out to use it.
    fn check_holder(&mut self) -> Result<(), PassError> {
        if self.holds_erasures {
            return Ok(());
        }
        self.holder.check(&*self.cold.tier).map_err(PassError::failed)?;
        if !self.holder.is_displaced() {
            return Ok(());
        }
        self.holds_erasures = true;
        self.cold.status.lock().erasures_held = true;
        tracing::warn!(
            event = "object_store_shared",
            "another server runs on a copy of this data directory, or on its original. This one deletes no object, \
             and uses a new prefix after its next start; see docs/operations/staging.md"
        );
        // The other server may be down at that start, and could not object again.
        GenerationFile::renew(&*self.disk, &self.data, &self.nonces.next_u64().to_string()).map_err(PassError::failed)
    }

    /// Deletes the objects of replicas that this node has replaced or removed.
    fn erase_discarded(&self, pace: Pace<'_>) -> Result<(), PassError> {
        let discarded = DiscardedObjects::new(Arc::clone(&self.disk), self.data.join(DISCARDED));
        let names = discarded.list().map_err(PassError::failed)?;
        // A kept copy of a diverged replica may name the same objects. It exists before they are listed.
        if !self.may_erase() || divergent::count(&*self.disk, &self.data) > 0 || active(Bug::LeakObjects) {
            return Ok(());
        }
        for name in names {
            if !pace(0) {
                return Err(PassError::Stopped);
            }
            let erased = discarded.erase(&name, &*self.cold.tier, self.cold.generation);
            self.count_erasure(erased.map_err(PassError::failed)?);
        }
        Ok(())
    }

    fn count_erasure(&self, erased: Erased) {
        match erased {
            Erased::Deleted => self.cold.status.lock().erased_objects += 1,
            Erased::Left => {
                tracing::info!(
                    event = "object_left",
                    "an object from before a restore is no longer needed; it was not deleted"
                );
            }
            Erased::Kept => {}
        }
    }

    fn recall(&self, reader: &StoreReader, file: u32, pace: Pace<'_>) -> Result<u64, PassError> {
        let Some(bytes) = reader.recall(file, pace)? else { return Ok(0) };
        self.cold.status.lock().recalled_files += 1;
        tracing::info!(event = "file_recalled", file, bytes, "downloaded a file from the object store to compact it");
        Ok(bytes)
    }

    /// Offloads the oldest files of all groups until the local data is within its limit.
    fn move_oldest(&mut self, groups: &[Planned], mut local_bytes: u64, pace: Pace<'_>) -> Result<(), PassError> {
        let mut candidates = Vec::new();
        if local_bytes > self.options.local_bytes_max {
            for (group, Planned { reader, plan }) in groups.iter().enumerate() {
                candidates.extend(plan.candidates.iter().map(|c| (reader.changed_ns(c.file), c.file, group)));
            }
        }
        candidates.sort_unstable();
        let mut kept = 0;
        for (_, file, group) in candidates {
            if local_bytes <= self.options.local_bytes_max {
                break;
            }
            self.check_holder()?;
            let upload = UploadId { life: self.cold.generation, nonce: self.nonces.next_u64() };
            match groups[group].reader.offload(file, upload, pace) {
                Ok(None) => {}
                Ok(Some(bytes)) => {
                    local_bytes = local_bytes.saturating_sub(bytes);
                    let mut status = self.cold.status.lock();
                    status.moved_files += 1;
                    status.moved_bytes += bytes;
                    status.files += 1;
                    status.bytes += bytes;
                    status.local_bytes = local_bytes;
                    drop(status);
                    tracing::info!(event = "file_moved", group, file, bytes, "a data file moved to the object store");
                }
                // The background scrub and client reads report the corruption. Here the file just stays local.
                Err(MoveError::Damaged { .. }) => kept += 1,
                Err(error) => return Err(error.into()),
            }
        }
        self.cold.status.lock().files_kept = kept;
        Ok(())
    }
}
