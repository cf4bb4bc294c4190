//! Continuous backup to a bucket (`docs/internals/backups.md`, `docs/formats/offsite.md`).
//!
//! A *round* checkpoints the partitions that have changed, uploads their new bytes in *packs*, and then
//! writes a *manifest* that maps every file to *ranges* of packs. Each manifest is a restore [`Point`].
//!
//! The [`Uploader`] makes every decision. It gets data, time and entropy from a [`Source`], so that the simulator and
//! the production [`Service`] run the same code.

mod branch;
mod bucket;
mod choice;
mod cleanup;
mod comparison;
mod databases;
mod download;
mod drafts;
mod error;
mod hosts;
mod left_behind;
mod line;
mod line_changes;
mod listing;
mod live;
mod manifest;
mod manual;
mod origin;
mod ownership;
mod packer;
mod partition;
mod past;
mod place;
mod point;
mod record;
mod restore;
mod retention;
mod rollback;
mod round;
mod scrub;
mod service;
mod source;
mod stray_runs;
mod takeover;
#[cfg(test)]
mod tests;
mod timeout;
mod uploader;
mod writer;

pub use crate::api::offsite::{OffsiteStatus, Position};
pub use bucket::Bucket;
pub use choice::{choose, lines_after, other_writers, other_writers_at};
pub use error::Error;
use highwater_objects::seal as cipher;
pub use highwater_objects::seal::{Key, Sealer};
pub use left_behind::misdated_manual_point;
pub use line_changes::{Cause, LineChange, line_changes};
pub use manual::{ManualBackup, upload_backup, upload_manual};
pub use packer::Sizes;
pub use point::{Kind, Point};
pub use restore::Backup;
pub use service::Service;
pub use source::Source;
pub use uploader::{Options, Uploader};

/// Runs every decoder on the bytes, for fuzzing.
#[doc(hidden)]
pub fn fuzz(bytes: &[u8]) {
    drop(cipher::Cipher(None).open_object("name", bytes));
    if let Ok(manifest) = highwater_base::wire::decode::<manifest::Manifest>(bytes) {
        std::hint::black_box(manifest.is_valid());
    }
    if let Some(point) = std::str::from_utf8(bytes).ok().and_then(|name| Point::parse(name, 0)) {
        assert_eq!(point.name().as_bytes(), bytes);
        drop(choose(&[point], None));
    }
    let names = String::from_utf8_lossy(bytes);
    drop(hosts::changes(names.lines()));
    let listing = listing::Listing::parse(names.lines().map(|name| (name.to_owned(), 0)));
    if let Ok(chosen) = choose(&listing.points, None) {
        drop((other_writers(&listing.points, &chosen), listing.unused_markers(chosen.writer())));
        drop(other_writers_at(&listing.points, &chosen, Some(chosen.time)));
    }
}
