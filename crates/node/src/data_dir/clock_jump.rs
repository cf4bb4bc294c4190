//! The file that records a jump of the system clock, so that the node still distrusts that clock after a restart
//! (`docs/formats/clock-jump.md`).

use super::small_file;
use highwater_base::Millis;
use highwater_base::codec::Writer;
use highwater_cluster::clock::SKEW_MS_MAX;
use highwater_disk::{Disk, OpenMode};
use std::io;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

pub(crate) const NAME: &str = "clock-jump";
const NAME_TEMPORARY: &str = "clock-jump.tmp";
const MAGIC: &[u8; 8] = b"HWCLOCK\0";
const VERSION: u16 = 1;
const BYTES: usize = 58;

/// The server's time and the system clock, read together while they differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockJump {
    pub(crate) time: Millis,
    pub(crate) system_time: Millis,
}

impl ClockJump {
    /// How far the system clock was ahead; negative if it was behind.
    pub(crate) fn skew_ms(self) -> i64 {
        self.system_time.0.wrapping_sub(self.time.0).cast_signed()
    }

    /// After a jump forwards, the server's time at a later reading of the system clock; `None` if that clock has been set back since.
    pub(crate) fn time_at(self, system_time: Millis) -> Option<Millis> {
        let is_still_ahead = self.skew_ms() > 0 && system_time >= self.system_time;
        is_still_ahead.then(|| self.time.plus(system_time.since(self.system_time)))
    }

    /// The jump that a data directory records.
    /// # Errors
    /// The disk's, or that the file is corrupt.
    pub fn read(disk: &dyn Disk, data: &Path) -> io::Result<Option<Self>> {
        let file = match disk.open(&data.join(NAME), OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut bytes = vec![0; file.length()?.min(BYTES as u64 + 1) as usize];
        file.read_exact_at(&mut bytes, 0)?;
        let invalid = |why: small_file::RecordError| {
            io::Error::other(format!("{why}. Check the system clock, then delete the file"))
        };
        let mut reader = small_file::checked(MAGIC, VERSION, &bytes.into()).map_err(invalid)?;
        let mut field = || reader.u64().map(Millis).map_err(|error| invalid(error.into()));
        Ok(Some(Self { time: field()?, system_time: field()? }))
    }

    fn encode(self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.raw(MAGIC).u16(VERSION).u64(self.time.0).u64(self.system_time.0);
        small_file::with_digest(writer)
    }

    /// Records a jump, or that there is none.
    pub(crate) fn store(jump: Option<Self>, disk: &dyn Disk, data: &Path) {
        let stored = match jump {
            Some(jump) => small_file::write(disk, data, NAME_TEMPORARY, NAME, &jump.encode()),
            None => disk.remove(&data.join(NAME)).and_then(|()| disk.sync_directory(data)),
        };
        if let Err(error) = stored {
            tracing::warn!(%error, "cannot update the file `{NAME}`; check the system clock before a restart");
        }
    }
}

/// Whether the system clock is well before the last change of the WAL, as after a start with a dead clock battery.
pub(crate) fn is_set_back(data: &Path, system_time: Millis) -> bool {
    let files = std::fs::read_dir(data.join("wal")).into_iter().flatten().flatten();
    let last_write = files.filter_map(|file| file.metadata().ok()?.modified().ok()).max();
    last_write > Some(UNIX_EPOCH + Duration::from_millis(system_time.plus(SKEW_MS_MAX).0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_disk::SimDisk;

    #[test]
    fn version_1_keeps_its_bytes_and_corruption_is_an_error() {
        let jump = ClockJump { time: Millis(1_700_000_000_000), system_time: Millis(1_700_432_000_000) };
        let golden = include_bytes!("../../golden/clock-jump-1.bin");
        assert_eq!(jump.encode(), golden);

        let (disk, data) = (SimDisk::new(1), Path::new("/data"));
        disk.create_directory(data).expect("created");
        ClockJump::store(Some(jump), &disk, data);
        assert_eq!(ClockJump::read(&disk, data).expect("intact"), Some(jump));
        small_file::write(&disk, data, NAME_TEMPORARY, NAME, &golden[1..]).expect("written");
        assert!(ClockJump::read(&disk, data).is_err());
        ClockJump::store(None, &disk, data);
        assert_eq!(ClockJump::read(&disk, data).expect("absent"), None);
    }
}
