//! The PDS's interface to storage and replication: access to its partition on a running node, on an embedded node
//! without threads, or in a stopped directory.

mod embedded;
mod error;
mod link;
mod replicated;
mod simulated;
mod stopped;

pub use crate::api::pds::{Command, Identity, PdsRequest, Session, Space, Summary};
pub use crate::data_dir::pds_run::{NAME_BESIDE, NAME_INSIDE, NAME_REPLACE};
pub use crate::services::pds::machine::{EVENTS, Group, PdsState, row_object};
pub use crate::shard::pds::{Membership, Phase, Replica};
pub use crate::threads::PeerHandler;
pub use error::{LinkError, LoadError};
pub use highwater_cluster::Lineage;
pub use link::{Link, PeerError};
pub use replicated::is_replicated;
pub use simulated::{BuildRequest, SimulatedNode};
pub use stopped::{Stopped, is_continued_by, store_directory};
