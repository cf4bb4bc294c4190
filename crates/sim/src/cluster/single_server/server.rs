//! The scenario's view of its one node: the wall clock, and direct reads.

use crate::cluster::world::{Cluster, EPOCH};
use crate::probe::Probe;
use crate::swarm::Swarm;
use highwater_base::{Millis, Random as _};

/// The server's node ID.
pub(super) const NODE: u64 = 1;

/// Segments of the server's WAL.
const WAL_SEGMENTS: u64 = 8;

/// Gives the node small limits, which a short run reaches.
pub(super) fn configure(cluster: &mut Cluster, swarm: &Swarm) {
    cluster.size = 1;
    cluster.has_exact_clocks = true;
    let config = &mut cluster.config;
    config.groups = swarm.groups;
    config.wal_segment_bytes = swarm.segment_bytes;
    config.wal_bytes_max = WAL_SEGMENTS * swarm.segment_bytes;
    config.checkpoint_bytes = swarm.checkpoint_bytes;
    config.uncommitted_bytes_max = 2 * swarm.segment_bytes;
    config.live_reads_max = 4;
    config.store.file_bytes_max = 128 << 10;
    config.store.index_delta_bytes_min = 4 << 10;
    // Two of three seeds use a tiny metadata cache, to force evictions.
    config.hot_metadata_bytes = [0, 4 << 10, 64 << 20][cluster.random.below(3) as usize];
}

pub(super) fn is_up(cluster: &Cluster) -> bool {
    cluster.up.contains_key(&NODE)
}

pub(super) fn wall(cluster: &Cluster) -> Millis {
    Millis(EPOCH.plus(cluster.now()).0.saturating_add_signed(cluster.impairments.clock_error(NODE)))
}

/// Makes the wall clock jump. It stays there when the server restarts.
pub(super) fn jump_clock(cluster: &mut Cluster, milliseconds: i64) {
    cluster.impairments.wrong_clock = Some((NODE, cluster.impairments.clock_error(NODE) + milliseconds));
    accept_clock(cluster);
}

/// Makes the node follow the wall clock wherever that is, as an operator can, so that the oracle knows its time.
pub(super) fn accept_clock(cluster: &mut Cluster) {
    if let Probe { process: Some((node, _)), wall } = probe(cluster) {
        node.set_wall(wall);
    }
}

pub(super) fn probe(cluster: &mut Cluster) -> Probe<'_> {
    let (now, wall) = (cluster.now(), wall(cluster));
    let Some(process) = cluster.up.get_mut(&NODE) else { return Probe { process: None, wall } };
    process.advance_to(now);
    Probe { process: Some((&mut process.threadless, &mut process.answers)), wall }
}
