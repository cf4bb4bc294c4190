//! Divides the process's file descriptors between storage and connections.
//!
//! A log that cannot open its next segment stops the server, so connections only get what storage cannot need.

use highwater_cluster::spool::ACTIVE_SPOOLS_MAX;
use highwater_cluster::topology::NODES_MAX;
use highwater_http::HttpOptions;
use highwater_node::Config;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// For the PDS log and uploads, listeners, outgoing connections, and files that are open for a moment.
const OTHER_FILES: u64 = 192;
/// Per store, besides its cached handles: indexes and the files of a checkpoint.
const STORE_FILES: u64 = 4;
/// Per core, for the event loop of a connection thread.
const THREAD_FILES: u64 = 4;
/// Two channels to and from each node, and connections that have not authenticated yet.
const PEER_FILES: u64 = 4 * NODES_MAX as u64 + 64;
/// Connections that are allowed however low the limit is.
const CONNECTIONS_MIN: usize = 16;

/// Raises the soft limit to the hard limit, and lowers the connection limits to fit.
pub fn fit(mut options: HttpOptions, config: &Config) -> HttpOptions {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!(event = "open_files_not_raised", %error, "cannot raise the limit on open files");
    }
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let reserved = reserve(config, limit) + options.connections_admin_max as u64;
    let left = usize::try_from(limit.saturating_sub(reserved)).unwrap_or(usize::MAX);
    if left < options.connections_max {
        let needed = reserve(config, u64::MAX) + (options.connections_admin_max + options.connections_max) as u64;
        options.connections_max = left.max(CONNECTIONS_MIN);
        // SSE clients stay connected, and must leave some connections to writers.
        options.event_readers_max = options.connections_max / 4 * 3;
        tracing::warn!(
            event = "open_files_low",
            limit,
            reserved,
            connections_max = options.connections_max,
            "the limit on open files restricts connections; raise it to {needed} (LimitNOFILE, ulimit -n)"
        );
    }
    options
}

fn reserve(config: &Config, limit: u64) -> u64 {
    // An existing directory keeps the number of groups that it was created with.
    let existing = highwater_node::cluster_file::ClusterFile::read(&highwater_disk::OsDisk::new(), &config.data);
    let groups = existing.ok().flatten().map_or(config.groups, |cluster| cluster.groups);
    let per_store = config.store.handles_max as u64 + STORE_FILES;
    // The control group and the PDS have a store each.
    let stores = (u64::from(groups) + 2) * per_store;
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let fixed = stores + config.wal_bytes_max / config.wal_segment_bytes + cores * THREAD_FILES + OTHER_FILES;
    // Peers and spools are added while the server runs. Under a low limit they get half of the rest.
    fixed + (PEER_FILES + ACTIVE_SPOOLS_MAX as u64 * per_store).min(limit.saturating_sub(fixed) / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_and_spools_get_all_they_can_need_or_half_of_the_rest() {
        let config = Config::new(tempfile::tempdir().expect("a directory").path());
        let fixed = reserve(&config, 0);
        assert_eq!(reserve(&config, fixed + 600), fixed + 300);
        assert_eq!(reserve(&config, 65_536), fixed + 192 + 1_024 * 20);
    }
}
