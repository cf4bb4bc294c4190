//! Swarm testing: each seed selects its own configuration and kinds of fault.

use highwater_base::Random;
use highwater_base::random::SplitMix;

/// Request size limits of a proxy: from the smallest allowed, up to one that fits into half of the smallest segment.
pub const REQUEST_LIMITS: [u64; 3] = [4 << 10, 12 << 10, 60 << 10];

/// The configuration of a run. Some runs omit a kind of fault entirely, so that the others are explored more deeply.
#[derive(Debug, Clone)]
pub struct Swarm {
    /// Events of the safety phase.
    pub steps: u64,
    /// Raft groups.
    pub groups: u32,
    /// Raw streams that clients share.
    pub streams: usize,
    /// Keyed clients.
    pub producers: usize,
    /// Clients without a key.
    pub visitors: usize,
    /// Clients that publish snapshots of raw streams and trim them.
    pub publishers: usize,
    /// Clients that change keys, accounts and plans.
    pub administrators: usize,
    /// Whether some raw streams have an expiry.
    pub expires: bool,
    /// Databases, each with its own stream.
    pub databases: usize,
    /// Bytes of a segment of the server's log.
    pub segment_bytes: u64,
    /// Bytes in the log that start a checkpoint.
    pub checkpoint_bytes: u64,
    /// Bytes of the largest body of a raw write.
    pub body_bytes_max: u64,
    /// The request size limit advertised to databases. Small limits force multipart records.
    pub request_bytes_max: u64,
    /// Bytes of a database page.
    pub page_size: u32,
    /// Requests out of 1000 that are lost.
    pub lose_request: u64,
    /// Responses out of 1000 that are lost.
    pub lose_answer: u64,
    /// Keyed requests out of 1000 that a proxy sends twice.
    pub duplicate: u64,
    /// Messages out of 1000 that take seconds.
    pub slow: u64,
    /// The typical message latency in milliseconds.
    pub latency_ms: u64,
    /// Milliseconds between two faults of the world; 0 for none.
    pub fault_every_ms: u64,
    /// Kinds of faults that happen.
    pub kinds: Vec<FaultKind>,
}

/// The kinds of fault, other than the network's per-message faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// The server's process dies, now or in the middle of a later write.
    ServerCrash,
    /// The server's machine loses power, now or in the middle of a later write.
    ServerPowerLoss,
    /// The server shuts down cleanly.
    ServerStop,
    /// The server's disk fails a write, a sync or a read.
    ServerEio,
    /// The server's disk is full for a while.
    ServerFull,
    /// The server's wall clock jumps.
    ClockJump,
    /// The server's files are backed up or restored.
    ServerOldFiles,
    /// The proxy's request size limit changes.
    RequestLimit,
    /// A party is cut off from the server for a while.
    Cut,
    /// A database's process dies.
    DatabaseCrash,
    /// A database's machine loses power.
    DatabasePowerLoss,
    /// A database's disk fails a write or a sync.
    DatabaseEio,
    /// A database's disk is full for a while.
    DatabaseFull,
    /// A database's process does not run for a while.
    DatabasePause,
    /// A database's files are replaced by an older copy of them.
    DatabaseOldFiles,
    /// Another process restores a database and continues writing to it.
    Takeover,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [Self; 16] = [
        Self::ServerCrash,
        Self::ServerPowerLoss,
        Self::ServerStop,
        Self::ServerEio,
        Self::ServerFull,
        Self::ClockJump,
        Self::ServerOldFiles,
        Self::RequestLimit,
        Self::Cut,
        Self::DatabaseCrash,
        Self::DatabasePowerLoss,
        Self::DatabaseEio,
        Self::DatabaseFull,
        Self::DatabasePause,
        Self::DatabaseOldFiles,
        Self::Takeover,
    ];
}

impl Swarm {
    /// Draws a configuration.
    pub fn draw(random: &mut SplitMix) -> Self {
        let pick = |choices: &[u64], random: &mut SplitMix| choices[random.below(choices.len() as u64) as usize];
        let many = random.below(3);
        let mut kinds: Vec<_> = FaultKind::ALL.into_iter().filter(|_| many == 0 || random.below(2) == 0).collect();
        if random.below(2) == 0 {
            // Give extra weight to owners that race for a stream.
            kinds.extend([FaultKind::Takeover; 6]);
        }
        let databases = pick(&[0, 1, 1, 2], random) as usize;
        Self {
            steps: pick(&[600, 1_200, 2_400], random),
            groups: pick(&[1, 2, 3], random) as u32,
            streams: 1 + random.below(3) as usize,
            producers: if databases == 0 { 2 + random.below(4) } else { random.below(4) } as usize,
            visitors: random.below(4) as usize,
            publishers: random.below(3) as usize,
            administrators: random.below(2) as usize,
            expires: random.below(3) == 0,
            databases,
            segment_bytes: pick(&[128 << 10, 256 << 10], random),
            checkpoint_bytes: pick(&[24 << 10, 96 << 10, 256 << 10], random),
            body_bytes_max: pick(&[64, 1 << 10, 16 << 10], random),
            request_bytes_max: pick(&REQUEST_LIMITS, random),
            page_size: pick(&[512, 1024, 4096], random) as u32,
            lose_request: pick(&[0, 10, 100, 300], random),
            lose_answer: pick(&[0, 20, 100, 300], random),
            duplicate: pick(&[0, 0, 50, 300], random),
            slow: pick(&[0, 20, 100], random),
            latency_ms: pick(&[2, 20, 200], random),
            fault_every_ms: pick(&[0, 300, 1_000, 5_000], random),
            kinds,
        }
    }
}

/// Returns true with a probability of `of_1000` in a thousand.
pub fn chance(random: &mut SplitMix, of_1000: u64) -> bool {
    random.below(1_000) < of_1000
}
