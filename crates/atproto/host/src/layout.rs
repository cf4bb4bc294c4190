//! The paths and metadata files of the PDS directory. See `docs/formats/pds-directory.md`.
//!
//! The *layout* is the directory's format version. The *sequence floor* is a number that all later firehose sequence
//! numbers exceed.

use crate::error::OpenError;
use crate::files;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_disk::{Disk, create_directory_durably};
use highwater_pds::AccountId;
use highwater_repo::Cid;
use std::io;
use std::path::{Path, PathBuf};

/// The directory layout version.
pub const LAYOUT: u16 = 2;
/// The previous layout, in which the PDS had its own WAL format. Startup migrates it.
pub(crate) const LAYOUT_LEGACY: u16 = 1;
/// The format version of the sequence floor file.
pub const FLOOR_VERSION: u16 = 1;

const LAYOUT_MAGIC: [u8; 8] = *b"HWPDSLAY";
const FLOOR_MAGIC: [u8; 8] = *b"HWPDSSEQ";

const NAME_LAYOUT: &str = "pds.layout";
const NAME_FLOOR: &str = "pds.sequence";
const NAME_MARKER: &str = highwater_pds::restore::MARKER_NAME;
const NAME_NOTE: &str = "pds.backup";
const NAME_CLOSED: &str = "pds.closed";
const NAME_LOG: &str = "log";
const NAME_STORE: &str = "store";
const NAME_INDEXES: &str = "indexes";
const NAME_BLOBS: &str = "blobs";

/// The paths within a PDS directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Paths {
    /// The directory itself.
    pub directory: PathBuf,
}

impl Paths {
    /// Returns the paths within `directory`.
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.to_path_buf() }
    }

    fn name(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The layout file, which identifies the directory.
    #[must_use]
    pub fn layout(&self) -> PathBuf {
        self.name(NAME_LAYOUT)
    }

    /// The sequence floor file. New sequence numbers are above its value.
    #[must_use]
    pub fn floor(&self) -> PathBuf {
        self.name(NAME_FLOOR)
    }

    /// The restore marker.
    #[must_use]
    pub fn marker(&self) -> PathBuf {
        self.name(NAME_MARKER)
    }

    /// The file that identifies the directory as a backup, which has no WAL.
    #[must_use]
    pub fn note(&self) -> PathBuf {
        self.name(NAME_NOTE)
    }

    /// An empty file that exists if the server shut down cleanly, so that the store needs no WAL.
    #[must_use]
    pub fn closed(&self) -> PathBuf {
        self.name(NAME_CLOSED)
    }

    /// An empty file that exists if this directory is to replace the PDS of its node's cluster.
    #[must_use]
    pub fn replace(&self) -> PathBuf {
        self.name(highwater_node::pds::NAME_REPLACE)
    }

    /// The WAL directory of a PDS that runs without a server.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.name(NAME_LOG)
    }

    /// The store directory.
    #[must_use]
    pub fn store(&self) -> PathBuf {
        self.name(NAME_STORE)
    }

    /// The directory of uploads in progress and of layout 1's blob files, with one subdirectory per account.
    #[must_use]
    pub fn blobs(&self) -> PathBuf {
        self.name(NAME_BLOBS)
    }

    /// An account's blob directory.
    #[must_use]
    pub fn blobs_of(&self, account: AccountId) -> PathBuf {
        self.blobs().join(account.0.to_string())
    }

    /// A blob's file.
    #[must_use]
    pub fn blob(&self, account: AccountId, cid: &Cid) -> PathBuf {
        self.blobs_of(account).join(cid.to_string())
    }

    /// The directory of the accounts' index files.
    pub(crate) fn indexes(&self) -> PathBuf {
        self.name(NAME_INDEXES)
    }

    pub(crate) fn index(&self, account: AccountId) -> PathBuf {
        self.indexes().join(account.0.to_string())
    }

    /// The report of a restore.
    #[must_use]
    pub fn report(&self, id: u64) -> PathBuf {
        self.name(&format!("restore-report-{id:016x}.json"))
    }
}

/// Encodes a record as magic, version, fields and checksum.
pub(crate) fn encode_framed(magic: [u8; 8], version: u16, write: impl FnOnce(&mut Writer)) -> Vec<u8> {
    let mut out = Writer::new();
    out.raw(&magic).u16(version);
    write(&mut out);
    let mut bytes = out.into_vec();
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend(checksum.to_le_bytes());
    bytes
}

/// Checks the magic, version and checksum, and returns a reader over the fields.
pub(crate) fn decode_framed(bytes: &Bytes, magic: [u8; 8], version: u16) -> Result<Reader, DecodeError> {
    let mut input = Reader::new(bytes.clone());
    if input.array::<8>()? != magic {
        return Err(DecodeError::Invalid("magic"));
    }
    match input.u16()? {
        known if known == version => {}
        other => return Err(DecodeError::Version(other)),
    }
    let end = bytes.len().checked_sub(4).filter(|end| *end >= 10).ok_or(DecodeError::Short)?;
    let checksum = crc32c::crc32c(&bytes[..end]);
    if bytes[end..] != checksum.to_le_bytes() {
        return Err(DecodeError::Invalid("checksum"));
    }
    Ok(Reader::new(bytes.slice(10..end)))
}

/// Encodes the layout file, which holds the ID of the encryption key, if any.
#[must_use]
pub fn encode_layout(key: Option<u64>) -> Vec<u8> {
    encode_framed(LAYOUT_MAGIC, LAYOUT, |out| {
        out.option(key, |out, key| {
            out.u64(key);
        });
    })
}

/// Decodes the layout file.
/// # Errors
/// The file is corrupt or has an unknown version.
pub fn decode_layout(bytes: &Bytes) -> Result<Option<u64>, DecodeError> {
    let mut input = decode_framed(bytes, LAYOUT_MAGIC, if is_legacy(bytes) { LAYOUT_LEGACY } else { LAYOUT })?;
    let key = input.option(Reader::u64)?;
    input.finish()?;
    Ok(key)
}

/// Whether a layout file is of [`LAYOUT_LEGACY`].
pub(crate) fn is_legacy(bytes: &[u8]) -> bool {
    bytes.get(8..10) == Some(&LAYOUT_LEGACY.to_le_bytes())
}

/// Encodes the sequence floor file.
#[must_use]
pub fn encode_floor(floor: u64) -> Vec<u8> {
    encode_framed(FLOOR_MAGIC, FLOOR_VERSION, |out| {
        out.u64(floor);
    })
}

/// Decodes the sequence floor file.
/// # Errors
/// The file is corrupt or has an unknown version.
pub fn decode_floor(bytes: &Bytes) -> Result<u64, DecodeError> {
    let mut input = decode_framed(bytes, FLOOR_MAGIC, FLOOR_VERSION)?;
    let floor = input.u64()?;
    input.finish()?;
    Ok(floor)
}

pub(crate) fn corrupt(path: PathBuf) -> impl FnOnce(DecodeError) -> OpenError {
    move |error| match error {
        DecodeError::Version(layout) => OpenError::Layout { path, layout },
        other => OpenError::Damaged { path, what: other.to_string() },
    }
}

/// Checks that this is a PDS directory that uses `key`, and returns whether it was just created.
///
/// An empty or missing directory is initialized if it has a restore marker or `may_create` allows it.
/// # Errors
/// The directory holds other data, has a newer layout, uses another key, or has lost its accounts.
pub(crate) fn check_or_create(
    disk: &dyn Disk,
    paths: &Paths,
    key: Option<u64>,
    may_create: impl FnOnce() -> Result<(), OpenError>,
) -> Result<bool, OpenError> {
    let path = paths.layout();
    let Some(bytes) = files::read(disk, &path).map_err(OpenError::io(&path))? else {
        return create(disk, paths, key, may_create).map(|()| true);
    };
    check_key(decode_layout(&bytes).map_err(corrupt(path))?, key).map(|()| false)
}

/// Checks that `key` is the key that the directory was created with.
pub(crate) fn check_key(bound: Option<u64>, key: Option<u64>) -> Result<(), OpenError> {
    match (bound, key) {
        (bound, key) if bound == key => Ok(()),
        (Some(bound), None) => Err(OpenError::Key(format!(
            "this directory is encrypted with key {bound:016x}; set pds.encryption_file to that key's file"
        ))),
        (Some(bound), Some(other)) => Err(OpenError::Key(format!(
            "this directory is encrypted with key {bound:016x}, but the given key file has key {other:016x}; use the \
             original file"
        ))),
        (None, _) => Err(OpenError::Key(
            "this directory is not encrypted, but a key file is set; unset pds.encryption_file or use an empty \
             directory"
                .into(),
        )),
    }
}

fn create(
    disk: &dyn Disk,
    paths: &Paths,
    key: Option<u64>,
    may_create: impl FnOnce() -> Result<(), OpenError>,
) -> Result<(), OpenError> {
    let directory = &paths.directory;
    let names = match disk.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(OpenError::io(directory))?,
    };
    // Ignore temporary files left by a crash during creation.
    let harmless = |name: &String| {
        [NAME_MARKER, highwater_node::pds::NAME_REPLACE, "lost+found"].contains(&name.as_str())
            || name.ends_with(".new")
    };
    if let Some(name) = names.iter().find(|name| !harmless(name)) {
        return Err(OpenError::NoLayout { path: directory.clone(), name: name.clone() });
    }
    if !names.iter().any(|name| name == NAME_MARKER) {
        may_create()?;
    }
    create_directory_durably(disk, directory).map_err(OpenError::io(directory))?;
    let path = paths.layout();
    files::replace(disk, &path, &encode_layout(key)).map_err(OpenError::io(&path))
}

/// Reads the sequence floor file, or returns 0 if there is none.
/// # Errors
/// The file is unreadable or corrupt.
pub fn read_floor(disk: &dyn Disk, paths: &Paths) -> Result<u64, OpenError> {
    let path = paths.floor();
    match files::read(disk, &path).map_err(OpenError::io(&path))? {
        Some(bytes) => decode_floor(&bytes).map_err(corrupt(path)),
        None => Ok(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_disk::SimDisk;

    #[test]
    fn metadata_files_round_trip_and_detect_bit_flips() {
        for bytes in [encode_layout(None), encode_layout(Some(7)), encode_floor(1 << 40)] {
            let intact = Bytes::from(bytes.clone());
            assert!(decode_layout(&intact).is_ok() != decode_floor(&intact).is_ok());
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                let flipped = Bytes::from(flipped);
                assert!(decode_layout(&flipped).is_err() && decode_floor(&flipped).is_err(), "bit {bit}");
            }
        }
        assert_eq!(decode_layout(&encode_layout(Some(7)).into()), Ok(Some(7)));
        assert_eq!(decode_floor(&encode_floor(9).into()), Ok(9));
        let later = Bytes::from(encode_framed(LAYOUT_MAGIC, 3, |_| ()));
        assert_eq!(decode_layout(&later), Err(DecodeError::Version(3)));
    }

    #[test]
    fn directory_requires_its_original_key() {
        let disk = SimDisk::new(1);
        let paths = Paths::new(Path::new("/data/pds"));
        let check_or_create = |disk: &SimDisk, key| check_or_create(disk, &paths, key, || Ok(()));
        assert!(check_or_create(&disk, Some(7)).expect("created"));
        disk.power_loss();
        assert!(!check_or_create(&disk, Some(7)).expect("known"));
        for key in [None, Some(8)] {
            assert!(matches!(check_or_create(&disk, key), Err(OpenError::Key(_))));
        }
        disk.remove(&paths.layout()).expect("removed");
        disk.create_directory(&paths.log()).expect("created");
        assert!(matches!(check_or_create(&disk, None), Err(OpenError::NoLayout { .. })));
    }
}
