//! Backups in a bucket: choosing a restore point.

pub mod arguments;
pub mod firehose;
pub mod line_changes;
pub mod list;
pub mod take_over;

use crate::exit::{self, Status};
use anyhow::Result;
use arguments::{KeyArguments, PointArguments};
use highwater_node::offsite::{self, Backup, Bucket, Error, Kind, LineChange, Point};
use std::path::Path;

pub use highwater_server::bucket::{failure, open, open_for_writing};

/// Whether a command's argument names a bucket, and not a backup directory or a server.
pub fn is_url(text: &str) -> bool {
    highwater_client::backend::is_bucket(text)
}

/// The restore point that a command's arguments select.
pub struct Selected {
    pub bucket: Bucket,
    pub point: Point,
    pub backup: Backup,
    /// The newest complete one up to it.
    pub last_complete: Option<Point>,
    /// Those before it, unless the user named it.
    pub line_changes: Vec<LineChange>,
    /// The newest points of the servers that back up beside its own, unless the user named it.
    pub other_writers: Vec<Point>,
}

fn is_bucket(backup: &Path) -> bool {
    backup.to_string_lossy().contains("://") || backup.join("points").is_dir()
}

/// `None` if `backup` is a backup directory.
pub fn open_if_bucket(backup: &Path, key: &KeyArguments) -> Result<Option<Bucket>> {
    is_bucket(backup).then(|| open(&backup.to_string_lossy(), key.offsite_key_file.as_deref())).transpose()
}

/// `None` if `backup` is a backup directory.
pub fn select(backup: &Path, arguments: &PointArguments, except_damaged: bool) -> Result<Option<Selected>> {
    let PointArguments { at, point, key: KeyArguments { offsite_key_file } } = arguments;
    let location = backup.to_string_lossy();
    if !is_bucket(backup) {
        if at.is_some() || point.is_some() {
            return Err(exit::with(
                Status::Wrong,
                format!("--at and --point need an off-site backup, and {location} is not one"),
            ));
        }
        return Ok(None);
    }
    let bucket = open(&location, offsite_key_file.as_deref())?;
    let points = bucket.points().map_err(failure)?;
    let Some(oldest) = points.first() else {
        return Err(exit::with(
            Status::NotFound,
            format!(
                "{location} has no restore points; check the bucket and the prefix. If `highwater protect` \
                 writes there, it holds a database: use `highwater db restore`"
            ),
        ));
    };
    let chosen = match point {
        Some(id) => points.iter().rfind(|point| point.id() == id.trim()).copied().ok_or(Error::NoPoint),
        None => offsite::choose(&points, *at),
    };
    let point = chosen.map_err(|error| match error {
        Error::NoPoint => exit::with(Status::NotFound, format!("{error}; the oldest is {oldest}")),
        other => failure(other),
    })?;
    // A manual point has a history of its own.
    let is_related = |other: &Point| {
        (other.history(), other.line()) == (point.history(), point.line()) || point.kind == Kind::Manual
    };
    let precedes = |other: &Point| is_related(other) && other.time <= point.time && *other != point;
    let last_complete = points.iter().rfind(|other| other.kind == Kind::Complete && precedes(other)).copied();
    let backup = if except_damaged { Backup::salvage(&bucket, point) } else { Backup::open(&bucket, point) };
    let backup = backup.map_err(failure)?;
    let is_named = arguments.point.is_some();
    let (line_changes, other_writers) =
        if is_named { Default::default() } else { line_changes::report(&bucket, &points, &point, arguments) };
    Ok(Some(Selected { bucket, point, backup, last_complete, line_changes, other_writers }))
}

impl Selected {
    /// Says what the point lacks, if anything.
    pub fn incompleteness(&self) -> Option<String> {
        let defects = self.backup.defects();
        let complete = self.last_complete.map_or(String::new(), |point| format!("\nThe last complete one is {point}"));
        (!defects.is_empty()).then(|| {
            format!("the restore point {} is incomplete:\n  {}{complete}", self.point.id(), defects.join("\n  "))
        })
    }
}
