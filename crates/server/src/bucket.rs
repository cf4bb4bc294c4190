//! Opens the bucket of the off-site backup.

use crate::exit::{self, Status};
use crate::object_store::{self, Purpose};
use anyhow::{Context as _, Result, bail};
use highwater_node::offsite::{Bucket, Error, Key};
use std::io::Read as _;
use std::path::Path;

/// A larger file is not meant as a key.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;

/// Opens a bucket or a directory, without sending a request.
pub fn open(location: &str, key_file: Option<&Path>) -> Result<Bucket> {
    open_for(location, key_file, true)
}

/// As [`open`], for a command or for the server.
pub(crate) fn open_for(location: &str, key_file: Option<&Path>, is_command: bool) -> Result<Bucket> {
    let purpose = Purpose { is_offsite: true, is_command };
    let key = key_file.map(|path| read_key(path).with_context(|| format!("offsite_key_file {}", path.display())));
    let key = key.transpose().map_err(exit::usage_error)?;
    let location = location.trim();
    let url = if location.contains("://") {
        location.to_owned()
    } else {
        format!("file://{}", std::path::absolute(location)?.display())
    };
    Ok(Bucket::new(object_store::open_for(&url, purpose).context("offsite").map_err(exit::usage_error)?, key))
}

/// As [`open`], but requires a decision about encryption.
pub fn open_for_writing(location: &str, key_file: Option<&Path>, is_unencrypted: bool) -> Result<Bucket> {
    check_encryption(key_file, is_unencrypted)?;
    open(location, key_file)
}

pub(crate) fn check_encryption(key_file: Option<&Path>, is_unencrypted: bool) -> Result<()> {
    match (key_file, is_unencrypted) {
        (None, false) => Err(exit::with(
            Status::Wrong,
            "an off-site backup holds all data and secrets, so it needs offsite_key_file (--offsite-key-file). Create \
             one with `openssl rand -hex 32` and keep a copy elsewhere, or set offsite_unencrypted",
        )),
        (Some(_), true) => {
            Err(exit::with(Status::Wrong, "offsite_key_file and offsite_unencrypted are both set; remove one"))
        }
        _ => Ok(()),
    }
}

/// Reads a key file.
///
/// # Errors
/// If it is unreadable, too short or too long.
pub fn read_key(path: &Path) -> Result<Key> {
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
                format!(
                    "{error}. `highwater restore --except-damaged` restores the rest, and `highwater backup list` shows older points for --point"
                ),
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
