//! Databases as a workload of the cluster: the production engine, replicator, handover and outbox relay, on limited
//! links.
//!
//! [`Databases`] is one database on several machines, and [`Tenants`] many databases in one process.

mod failover;
mod first_commit;
mod ledger;
mod link;
mod process;
mod relay;
mod requests;
mod site;
mod standby;
mod step_down;
mod switch;
mod takeover;
mod tenants;

pub use failover::Databases;
pub use tenants::Tenants;
