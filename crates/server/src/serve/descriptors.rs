//! Divides the process's file descriptors between storage, spools (which store queues) and connections.
//!
//! The server stops if the WAL cannot open its next segment, so storage gets all that it may need first.

use highwater_cluster::spool::ACTIVE_SPOOLS_MAX;
use highwater_cluster::topology::NODES_MAX;
use highwater_http::HttpOptions;
use highwater_node::Config;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// For the PDS log and uploads, listeners, outgoing connections, and files that are open for a moment.
const OTHER_FILES: u64 = 192;
/// Per store, besides its cached handles: indexes and the files of a checkpoint.
const STORE_FILES: u64 = 4;
/// Per spool, besides its cached handles: the index and the newest data file. One checkpoint runs at a time.
const SPOOL_FILES: u64 = 2;
/// Per core, for the event loop of a connection thread.
const THREAD_FILES: u64 = 4;
/// Two channels to and from each node, and connections that have not authenticated yet.
const PEER_FILES: u64 = 4 * NODES_MAX as u64 + 64;
/// Connections that are allowed however low the limit is.
const CONNECTIONS_MIN: usize = 16;
/// Spools that are allowed however low the limit is.
const SPOOLS_MIN: u64 = 4;
/// macOS reports no hard limit, but may refuse a soft limit above this.
const MACOS_OPEN_MAX: u64 = 10_240;

/// Raises the soft limit to the hard limit, and lowers the limits on spools and connections to fit.
pub fn fit_to_file_limit(mut options: HttpOptions, config: &mut Config) -> HttpOptions {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let current = maximum.or(Some(MACOS_OPEN_MAX));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, maximum }) {
        tracing::warn!(event = "open_files_not_raised", %error, "cannot raise the limit on open files");
    }
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let budget = Budget::new(config, limit);
    let connections = (options.connections_admin_max + options.connections_max) as u64;
    let needed = Budget::new(config, u64::MAX).reserved + connections;
    config.store.spool_handles_max = budget.spool_handles as usize;
    config.spool_copies_max = (budget.spools < ACTIVE_SPOOLS_MAX as u64).then_some(budget.spools as u32);
    let reserved = budget.reserved + options.connections_admin_max as u64;
    let left = usize::try_from(limit.saturating_sub(reserved)).unwrap_or(usize::MAX);
    if left < options.connections_max {
        options.connections_max = left.max(CONNECTIONS_MIN);
        // SSE clients stay connected, and must leave some connections to writers.
        options.event_readers_max = options.connections_max / 4 * 3;
        tracing::warn!(
            event = "open_files_low",
            limit,
            reserved,
            connections_max = options.connections_max,
            spools_max = budget.spools,
            "the limit on open files restricts connections and spools; raise it to {needed} (LimitNOFILE, ulimit -n)"
        );
    }
    options
}

/// The descriptors that connections do not get.
struct Budget {
    reserved: u64,
    spools: u64,
    /// Data files that each spool keeps open for reads.
    spool_handles: u64,
}

impl Budget {
    fn new(config: &Config, limit: u64) -> Self {
        // An existing directory keeps the number of groups that it was created with.
        let existing =
            highwater_node::data_dir::cluster_file::ClusterFile::read(&highwater_disk::OsDisk::new(), &config.data);
        let groups = existing.ok().flatten().map_or(config.groups, |cluster| cluster.groups);
        let handles = config.store.handles_max as u64;
        // The control group and the PDS have a store each.
        let stores = (u64::from(groups) + 2) * (handles + STORE_FILES);
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        let fixed = stores + config.wal_bytes_max / config.wal_segment_bytes + cores * THREAD_FILES + OTHER_FILES;
        // Peers and spools are added while the server runs. Under a low limit they get half of the rest.
        let spools_max = ACTIVE_SPOOLS_MAX as u64;
        let share = (PEER_FILES + spools_max * (handles + SPOOL_FILES)).min(limit.saturating_sub(fixed) / 2);
        let for_spools = share - PEER_FILES.min(share / 4);
        // Spools give up cached handles before any is refused.
        let spool_handles = (for_spools / spools_max).saturating_sub(SPOOL_FILES).max(1);
        let spools = (for_spools / (spool_handles + SPOOL_FILES)).clamp(SPOOLS_MIN, spools_max);
        Self { reserved: fixed + share, spools, spool_handles }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptor_reserve_is_capped_at_half_of_the_rest() {
        let config = Config::new(tempfile::tempdir().expect("a directory").path());
        let fixed = Budget::new(&config, 0).reserved;
        let budget = |limit| {
            let Budget { reserved, spools, spool_handles } = Budget::new(&config, limit);
            (reserved - fixed, spools, spool_handles)
        };
        assert_eq!(budget(fixed), (0, SPOOLS_MIN, 1));
        assert_eq!(budget(fixed + 600), (300, 75, 1));
        assert_eq!(budget(fixed + 16_000), (8_000, 1_024, 5));
        assert_eq!(budget(65_536), (192 + 1_024 * 18, 1_024, 16));
    }
}
