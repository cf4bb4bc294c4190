//! The file with the generation ID under which a data directory writes to its object store (`docs/formats/cold.md`).
//!
//! The ID is part of each object's name. A directory that is restored or has a new peer address gets a new one, so that
//! it cannot overwrite or delete the objects of the original.

use crate::data_dir::OpenError;
use crate::data_dir::small_file::{RecordError, checked, with_digest};
use bytes::Bytes;
use highwater_base::Random;
use highwater_base::codec::Writer;
use highwater_disk::{Disk, OpenMode, replace_file};
use highwater_store::GenerationId;
use std::io;
use std::path::Path;

/// Its name in the data directory.
pub(crate) const NAME: &str = "life";
const NAME_TEMPORARY: &str = "life.tmp";
const MAGIC: &[u8; 8] = b"HWLIFE\0\0";
const VERSION: u16 = 1;
const FILE_BYTES: usize = 8 + 2 + 8 + 8 + 1 + blake3::OUT_LEN;

/// One generation of a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GenerationFile {
    pub id: GenerationId,
    /// The nonce of the restore marker that started this generation, or 0.
    pub mark: u64,
    /// Whether the object store was once known to be this cluster's.
    pub established: bool,
}

impl GenerationFile {
    pub fn draw(mark: u64, established: bool, random: &mut dyn Random) -> Self {
        Self { id: GenerationId(random.next_u64()), mark, established }
    }

    /// Begins a new generation, if the directory has one. Copies with different salts get different IDs.
    pub fn renew(disk: &dyn Disk, data: &Path, salt: &str) -> Result<(), OpenError> {
        let Some(file) = Self::read(disk, data)? else { return Ok(()) };
        let digest = blake3::Hasher::new().update(&file.id.0.to_le_bytes()).update(salt.as_bytes()).finalize();
        let id = GenerationId(digest.as_bytes().first_chunk().copied().map_or(0, u64::from_le_bytes));
        Self { id, ..file }.write(disk, data).map_err(|error| OpenError::Io { path: data.join(NAME), error })
    }

    /// The directory's file, if it has one.
    pub fn read(disk: &dyn Disk, data: &Path) -> Result<Option<Self>, OpenError> {
        let path = data.join(NAME);
        let failed = |error| OpenError::Io { path: path.clone(), error };
        let file = match disk.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(failed)?,
        };
        let mut bytes = vec![0; FILE_BYTES + 1];
        let length = file.read_at(&mut bytes, 0).map_err(failed)?;
        bytes.truncate(length);
        let refused = |what: RecordError| {
            OpenError::ObjectStore(format!(
                "{}: {what}. This file identifies the directory's offloaded objects; restore it, or delete it to \
                 start a new generation that leaves them untouched",
                path.display()
            ))
        };
        Self::decode(bytes.into()).map(Some).map_err(refused)
    }

    /// Replaces the directory's file atomically and durably.
    pub fn write(&self, disk: &dyn Disk, data: &Path) -> io::Result<()> {
        replace_file(disk, &data.join(NAME), &data.join(NAME_TEMPORARY), &self.encode())
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.raw(MAGIC).u16(VERSION).u64(self.id.0).u64(self.mark).bool(self.established);
        with_digest(writer)
    }

    pub fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let mut reader = checked(MAGIC, VERSION, &bytes)?;
        let file = Self { id: GenerationId(reader.u64()?), mark: reader.u64()?, established: reader.bool()? };
        reader.finish()?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::random::SplitMix;
    use highwater_disk::SimDisk;

    fn sample() -> GenerationFile {
        GenerationFile { id: GenerationId(0x0123_4567_89ab_cdef), mark: 7, established: true }
    }

    #[test]
    fn version_1_matches_golden_file_and_rejects_changes() {
        let golden = include_bytes!("../../golden/life-1.bin");
        assert_eq!(sample().encode(), golden);
        assert_eq!(GenerationFile::decode(Bytes::from_static(golden)), Ok(sample()));
        for bit in 0..golden.len() * 8 {
            let mut flipped = golden.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(GenerationFile::decode(flipped.into()).is_err(), "bit {bit}");
        }
        for cut in 0..golden.len() {
            assert!(GenerationFile::decode(Bytes::from_static(&golden[..cut])).is_err(), "cut at {cut}");
        }
        let mut later = golden[..golden.len() - blake3::OUT_LEN].to_vec();
        later[8] = 2;
        later.extend_from_slice(blake3::hash(&later).as_bytes());
        assert_eq!(GenerationFile::decode(later.into()), Err(RecordError::Version(2)));
    }

    #[test]
    fn corrupt_file_is_an_error_and_missing_file_is_not() {
        let (disk, data) = (SimDisk::new(1), Path::new("/data"));
        disk.create_directory(data).expect("made");
        disk.sync_directory(Path::new("/")).expect("synced");
        assert_eq!(GenerationFile::read(&disk, data).expect("readable"), None);
        let file = GenerationFile::draw(0, false, &mut SplitMix::new(1));
        file.write(&disk, data).expect("written");
        disk.power_loss();
        assert_eq!(GenerationFile::read(&disk, data).expect("readable"), Some(file));
        disk.flip_bit(&data.join(NAME), 12).expect("a byte");
        assert!(matches!(GenerationFile::read(&disk, data), Err(OpenError::ObjectStore(_))));
    }
}
