//! The directory on this machine.
//!
//! `disk` reads it, `install` restores into it, and `plan` decides what a start does with each path. `folder`,
//! `added_patterns`, `index`, `journal` and the two lists of deletions are what Highwater keeps there.

pub(crate) mod added_patterns;
pub(super) mod deleted_databases;
pub(crate) mod descriptors;
pub(crate) mod disk;
pub(crate) mod folder;
pub(crate) mod index;
pub(crate) mod install;
pub(crate) mod journal;
pub(crate) mod mappings;
pub(crate) mod mounts;
pub(crate) mod plan;
pub(crate) mod position;
pub(super) mod recent_deletions;
pub(crate) mod spool;
