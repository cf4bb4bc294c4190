//! The simulated workload for the PDS, and its checks. [`crate::cluster`] runs them on one node or several.
//!
//! A simulation injects faults, ends them, and then checks everything that was acknowledged. It also restores backups,
//! which discards the later history (a *lost run*). Firehose consumers that saw a lost run must converge on the
//! restored server, and no sequence number or revision may ever be reused for different content.
//!
//! Modules:
//! - `clients`, `blobs`, [`observer`]: requests and firehose consumers; [`swarm`]: a run's random configuration
//! - [`model`], [`seen`], [`startup`], `convergence`: the checks of accounts, the firehose, new sessions and the final state
//! - `backups`: what a restore must return to
//! - [`server`]: an embedded PDS, for tests that read its firehose with a model of a relay

pub(crate) mod backup_model;
pub(crate) mod backups;
mod blob_model;
mod blobs;
pub(crate) mod clients;
pub(crate) mod convergence;
pub mod model;
pub mod observer;
mod previous;
pub mod seen;
pub mod server;
pub mod startup;
pub mod swarm;

/// The coverage points that runs should reach. A status change without its event is not one, because the WAL reserve
/// fits a lock with its event for every account here. Compaction is covered by a scenario instead.
pub const COVERAGE_EVENTS: [&str; 22] = [
    "crash in a disk operation",
    "power cut",
    "start interrupted",
    "WAL failed",
    "transaction rejected for lack of space",
    "unacknowledged transaction committed",
    "unacknowledged transaction lost",
    "PDS checkpoint",
    "events expired",
    "backup restored",
    "same backup restored again",
    "older backup restored after a newer one",
    "clock behind after a restore",
    "restore rejected for the clock",
    "restore resumed",
    "account announced only by a lost run",
    "inactive account announced by a restore",
    "silent start",
    "lock lifted",
    "account erased",
    "outdated cursor",
    "repository fetched",
];
