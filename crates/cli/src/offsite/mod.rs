//! Backups in a bucket: opening one, and choosing a restore point in it.

pub mod arguments;
pub mod list;

use crate::exit::{self, Status};
use crate::object_store;
use anyhow::{Context as _, Result, bail};
use arguments::{KeyArguments, PointArguments};
use highwater_node::offsite::{self, Backup, Bucket, Error, Key, Kind, Point};
use std::io::Read as _;
use std::path::Path;

/// A larger file is not meant as a key.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;

/// Whether a command's argument names a bucket, and not a backup directory or a server.
pub fn is_url(text: &str) -> bool {
    text.starts_with("s3://") || text.starts_with("file://")
}

/// Opens a bucket or a directory, without sending a request.
pub fn open(location: &str, key_file: Option<&Path>) -> Result<Bucket> {
    let key = key_file.map(|path| read_key(path).with_context(|| format!("offsite_key_file {}", path.display())));
    let key = key.transpose().map_err(exit::usage_error)?;
    let location = location.trim();
    let url = if location.contains("://") {
        location.to_owned()
    } else {
        format!("file://{}", std::path::absolute(location)?.display())
    };
    Ok(Bucket::new(object_store::open(&url).context("offsite").map_err(exit::usage_error)?, key))
}

/// As [`open`], but requires a decision about encryption.
pub fn open_for_writing(location: &str, key_file: Option<&Path>, is_unencrypted: bool) -> Result<Bucket> {
    match (key_file, is_unencrypted) {
        (None, false) => Err(exit::with(
            Status::Wrong,
            "an off-site backup holds all data and secrets, so it needs offsite_key_file (--offsite-key-file). Create \
             one with `openssl rand -hex 32` and keep a copy elsewhere, or set offsite_unencrypted",
        )),
        (Some(_), true) => {
            Err(exit::with(Status::Wrong, "offsite_key_file and offsite_unencrypted are both set; remove one"))
        }
        _ => open(location, key_file),
    }
}

fn read_key(path: &Path) -> Result<Key> {
    let mut contents = Vec::new();
    std::fs::File::open(path)?.take(KEY_FILE_BYTES_MAX + 1).read_to_end(&mut contents)?;
    if contents.len() as u64 > KEY_FILE_BYTES_MAX {
        bail!("a key file has at most 1 MiB");
    }
    Ok(Key::new(&contents)?)
}

/// Gives an error its exit status.
pub fn failure(error: Error) -> anyhow::Error {
    let status = match error {
        Error::Corrupt(_) | Error::Missing(_) => {
            return exit::with(
                Status::Differs,
                format!("{error}. `highwater backup list` shows older points for --point"),
            );
        }
        Error::Bucket { .. } | Error::InUse(_) => Status::Later,
        Error::NoPoint => Status::NotFound,
        Error::WrongKey | Error::KeyNeeded | Error::NotEncrypted | Error::OtherCluster { .. } | Error::Ambiguous(_) => {
            Status::Wrong
        }
        _ => Status::Failed,
    };
    exit::with(status, error.to_string())
}

/// The restore point that a command's arguments select.
pub struct Selected {
    pub point: Point,
    pub backup: Backup,
    /// The newest complete one up to it.
    pub last_complete: Option<Point>,
}

/// `None` if `backup` is a backup directory.
pub fn select(backup: &Path, arguments: &PointArguments) -> Result<Option<Selected>> {
    let PointArguments { at, point, key: KeyArguments { offsite_key_file } } = arguments;
    let location = backup.to_string_lossy();
    if !location.contains("://") && !backup.join("points").is_dir() {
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
            format!("{location} has no restore points; check the bucket and the prefix"),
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
    let precedes = |other: &Point| other.history() == point.history() && other.time <= point.time;
    let last_complete = points.iter().rfind(|other| other.kind == Kind::Complete && precedes(other)).copied();
    Ok(Some(Selected { point, backup: Backup::open(&bucket, point).map_err(failure)?, last_complete }))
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
