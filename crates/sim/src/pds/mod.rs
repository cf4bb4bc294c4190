//! The PDS simulation: one server on a simulated disk, with firehose consumers.
//!
//! Like the other simulations, a run injects faults, heals, and then checks everything that was acknowledged. It also
//! restores backups. Consumers of a lost run must converge on the restored server, and no sequence number or revision
//! may ever have two meanings.
//!
//! Modules:
//! - [`world`]: the state and the workload; [`swarm`]: a run's parameters; [`phases`]: the phases of a run
//! - [`faults`]: fault injection; `backups`: backups and restores
//! - [`stories`]: short scenarios that crash at every disk operation in turn
//! - [`server`], [`observer`]: the server and its consumers
//! - [`model`], [`seen`], [`starts`]: the checks of accounts, the firehose and startup

mod backups;
pub mod faults;
pub mod model;
pub mod observer;
pub mod phases;
pub mod seen;
pub mod server;
pub mod starts;
pub mod stories;
pub mod swarm;
pub mod world;

pub use phases::run;

/// The coverage points that runs should reach. A status change without its event is not one, because the WAL reserve
/// fits a lock with its event for every account here. Compaction is covered by a scenario instead.
pub const MEETINGS: [&str; 22] = [
    "a server of accounts died in the middle of an operation",
    "a server of accounts lost power",
    "a start of a server of accounts died",
    "the log of accounts failed",
    "a turn found no space",
    "a turn survived without its answer",
    "a turn was lost without its answer",
    "a checkpoint of accounts was made",
    "frames were given up",
    "a copy of accounts was put back",
    "a copy of accounts was put back again",
    "a copy was put back that is older than one put back before",
    "a restored server's clock was behind",
    "a restore was refused for the clock",
    "a restore was resumed",
    "only a lost run had announced an account",
    "a restore told of an account that is not active",
    "a start where nothing changed was silent",
    "an account was locked and lifted",
    "an account was erased",
    "a consumer's cursor was outdated",
    "a consumer fetched a repository",
];
