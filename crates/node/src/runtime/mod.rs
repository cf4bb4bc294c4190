//! The code that all partitions share, regardless of their service and replication protocol.
//!
//! A *partition* is one replicated log with its store: a stream group, the control group, a spool of queues, or the
//! PDS. Its *service* applies the log's entries and serves requests.

pub(crate) mod answer;
pub(crate) mod checkpoint;
mod earlier;
pub(crate) mod error;
mod fetch;
pub(crate) mod input;
pub(crate) mod job;
pub(crate) mod journal;
pub(crate) mod load;
pub(crate) mod meta;
pub(crate) mod partition;
pub(crate) mod proposal;
pub(crate) mod replay;
pub mod request;
pub(crate) mod service;
pub(crate) mod stores;
#[cfg(test)]
mod tests;
pub(crate) mod unloaded;
pub(crate) mod waiting;
