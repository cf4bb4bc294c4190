//! `protect --files`: everything in a directory that is no database (`docs/internals/files.md`).
//!
//! The *catalog* lists the paths, and is the stream at the directory's own URL. Contents are that stream's chunks.
//!
//! - `name`, `entry`, `catalog`, `format`: the catalog and its encoding; `provisional`: the cuts that await commits
//! - `cut`: what is recorded, and in which order; `barrier`: what the gate and the replicators wait for
//! - `store`: the stream and its chunks; `local`: the directory
//! - `opening`, `survey`, `handover`, `reconcile`: a start; `losses`, `summary`: what a state lacks
//! - `damage`: how the writer learns what it must repair
//! - `running`: the threads of a run; `stored`: the other commands

mod barrier;
mod catalog;
mod cut;
mod damage;
mod entry;
mod format;
mod handover;
mod last_commits;
mod local;
mod losses;
mod move_warnings;
mod name;
mod new_opens;
mod open_files;
mod opening;
mod provisional;
mod reconcile;
mod running;
mod silent_writes;
mod store;
mod stored;
mod stream_ends;
mod summary;
mod survey;
mod system;
#[cfg(test)]
mod tests;

pub use last_commits::LastCommits;
pub use local::folder::Status;
pub use stored::{
    Contents, Copying, Listed, PathKind, Report, Revision, Selector, Stored, Takeover, Version, is_catalog,
    set_retention_in,
};

pub(crate) use handover::{Handover, SILENCE as HANDOVER_SILENCE};
pub(crate) use local::descriptors::is_alone;
pub(crate) use local::disk::Disk;
pub(crate) use local::folder::request_repair;
pub(crate) use opening::{Opening, Remembered};
pub(crate) use reconcile::Amount;
pub(crate) use running::{Members, Membership, Running};
pub(crate) use system::{now_ms, show_time};

/// For the fuzzer: runs each of this module's parsers on `data`.
#[doc(hidden)]
pub fn check_decoding(data: &[u8]) {
    format::check_decoding(data);
    crate::tree::glob::check(&String::from_utf8_lossy(data));
    _ = local::descriptors::parse(data);
    assert!(local::mappings::parse(data).all(|mapping| mapping.path.is_absolute()));
}
