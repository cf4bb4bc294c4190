//! Branches: writable copies of a database that share its history and its snapshot on the server.

mod create;
mod lineage;
mod marker;

pub use create::{BranchError, BranchOptions, BranchPoint, Created, create, create_with};
pub(crate) use lineage::{LINEAGE_PREFIX_BYTES, lineage_prefix, new_lineage, split_url};
pub(crate) use marker::record;
pub use marker::source;
