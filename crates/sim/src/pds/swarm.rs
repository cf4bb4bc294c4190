//! The random configuration of a PDS simulation: its sizes, limits and enabled faults. Each seed selects its own, a
//! technique known as *swarm testing*.

use highwater_base::Random;
use highwater_base::random::SplitMix;
use highwater_host::Options;
use highwater_pds::lifecycle::Announce;

/// The PDS directory.
const DIRECTORY: &str = "/data/pds";
/// The external witness: a file of the highest issued sequence number and revision, which survives a restore.
const WITNESS: &str = "/outside/pds.witness";

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// The process crashes, now or during a later disk operation.
    Crash,
    /// The machine loses power, in the same way.
    PowerLoss,
    /// The process shuts down cleanly.
    Stop,
    /// One operation of the disk fails.
    Eio,
    /// The disk is full for a while.
    Full,
    /// The stopped server is backed up, or restored with a marker.
    OldFiles,
}

/// The random configuration of a run.
#[derive(Debug, Clone)]
pub struct Swarm {
    /// The number of steps to run while faults are injected.
    pub steps: u64,
    /// The maximum number of accounts.
    pub accounts_max: usize,
    /// The number of firehose consumers.
    pub observers: usize,
    /// Record keys per account.
    pub keys: u64,
    /// Bytes of a large record.
    pub record_bytes_max: u64,
    /// When accounts are announced.
    pub announce: Announce,
    /// Seconds for which frames are kept.
    pub retention_seconds: u64,
    /// The size limit for retained events.
    pub events_bytes_max: u64,
    /// WAL bytes that trigger a checkpoint.
    pub checkpoint_bytes: u64,
    /// Seconds that trigger a checkpoint.
    pub checkpoint_seconds: u64,
    /// The memory limit for account caches.
    pub memory_bytes_max: u64,
    /// The WAL segment size.
    pub segment_bytes: u64,
    /// The maximum number of WAL segments.
    pub log_segments: u64,
    /// The most time that passes in one step.
    pub step_ms_max: u64,
    /// Whether there is an external witness.
    pub witness: bool,
    /// The mean number of steps per fault, or 0 for none.
    pub fault_every: u64,
    /// The enabled faults.
    pub kinds: Vec<FaultKind>,
}

/// An event size limit that no run reaches.
pub const EVENTS_BYTES_UNBOUND: u64 = 1 << 40;

impl Swarm {
    pub(crate) fn options(&self) -> Options {
        let mut options = Options::new(DIRECTORY, "pds.example");
        options.announce = self.announce;
        options.retention_seconds = self.retention_seconds;
        options.events_bytes_max = self.events_bytes_max;
        options.checkpoint_bytes = self.checkpoint_bytes;
        options.checkpoint_seconds = self.checkpoint_seconds;
        options.memory_bytes_max = self.memory_bytes_max;
        options.log.segment_bytes = self.segment_bytes;
        options.log.log_bytes_max = self.log_segments * self.segment_bytes;
        options.log.spare_segments_max = 1;
        options.store.file_bytes_max = 128 << 10;
        options.store.index_delta_bytes_min = 4 << 10;
        options.witness_path = self.witness.then(|| WITNESS.into());
        options
    }

    /// Derives the parameters from a seed.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let mut random = SplitMix::new(seed ^ 0x5a_4d1e);
        let mut pick = |choices: &[u64]| choices[random.below(choices.len() as u64) as usize];
        let steps = 150 + pick(&[0, 50, 150]);
        let announce = if pick(&[0, 0, 1]) == 0 { Announce::OnActivation } else { Announce::OnFirstWrite };
        let segment_bytes = pick(&[128 << 10, 256 << 10]);
        let all = [
            FaultKind::Crash,
            FaultKind::PowerLoss,
            FaultKind::Stop,
            FaultKind::Eio,
            FaultKind::Full,
            FaultKind::OldFiles,
        ];
        // Some runs omit a fault kind, so that the others are explored more deeply. Restores are the main target.
        let mut kinds: Vec<FaultKind> = all.into_iter().filter(|_| pick(&[0, 1, 1]) == 1).collect();
        if pick(&[0, 1, 1]) == 1 {
            kinds.extend([FaultKind::OldFiles, FaultKind::OldFiles, FaultKind::PowerLoss]);
        }
        let fault_every = if kinds.is_empty() { 0 } else { pick(&[8, 15, 30]) };
        Self {
            steps,
            accounts_max: pick(&[1, 3, 5]) as usize,
            observers: pick(&[1, 2, 3]) as usize,
            keys: pick(&[3, 10, 30]),
            record_bytes_max: pick(&[200, 200, 4 << 10, 24 << 10]),
            announce,
            retention_seconds: pick(&[60, 600, 72 * 3_600, 72 * 3_600]),
            events_bytes_max: pick(&[300 << 10, EVENTS_BYTES_UNBOUND, EVENTS_BYTES_UNBOUND]),
            checkpoint_bytes: pick(&[16 << 10, 256 << 10]),
            checkpoint_seconds: pick(&[5, 60, 3_600]),
            memory_bytes_max: pick(&[0, 200_000, 64 << 20]),
            segment_bytes,
            log_segments: pick(&[6, 16]),
            step_ms_max: pick(&[50, 2_000, 30_000]),
            witness: pick(&[0, 1, 1]) == 1,
            fault_every,
            kinds,
        }
    }
}
