//! Small checksummed files that are replaced atomically.

use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_disk::{Disk, OpenMode, replace_file};
use std::io;
use std::path::Path;

/// Why a checksummed record cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("the file is corrupt")]
    Corrupt,
    #[error("unsupported format version {0}; use the Highwater version that wrote it")]
    Version(u16),
    #[error(transparent)]
    Fields(#[from] DecodeError),
}

/// A record's bytes, followed by their digest.
pub(crate) fn with_digest(writer: Writer) -> Vec<u8> {
    let mut bytes = writer.into_vec();
    let digest = blake3::hash(&bytes);
    bytes.extend_from_slice(digest.as_bytes());
    bytes
}

/// The fields of such a record, if it has this magic and version and the digest is right.
pub(crate) fn checked(magic: &[u8; 8], version: u16, bytes: &Bytes) -> Result<Reader, RecordError> {
    let body =
        bytes.len().checked_sub(blake3::OUT_LEN).filter(|body| *body >= magic.len()).ok_or(RecordError::Corrupt)?;
    if bytes[..magic.len()] != magic[..] || blake3::hash(&bytes[..body]).as_bytes()[..] != bytes[body..] {
        return Err(RecordError::Corrupt);
    }
    let mut reader = Reader::new(bytes.slice(magic.len()..body));
    match reader.u16()? {
        found if found == version => Ok(reader),
        found => Err(RecordError::Version(found)),
    }
}

/// The fields of the record in a file; `None` if there is no such file.
pub(crate) fn read(disk: &dyn Disk, path: &Path, magic: &[u8; 8], version: u16) -> io::Result<Option<Bytes>> {
    const FILE_BYTES_MAX: usize = 64 << 10;
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut bytes = vec![0; FILE_BYTES_MAX];
    let length = file.read_at(&mut bytes, 0)?;
    bytes.truncate(length);
    let mut reader = checked(magic, version, &bytes.into()).map_err(io::Error::other)?;
    reader.raw(reader.remaining()).map(Some).map_err(io::Error::other)
}

/// Replaces the file `name` in `data`, durably.
pub(crate) fn write(disk: &dyn Disk, data: &Path, temporary: &str, name: &str, record: &[u8]) -> io::Result<()> {
    replace_file(disk, &data.join(name), &data.join(temporary), record)
}
