//! Witness files: high-water marks of issued sequence numbers, revisions and account IDs, stored where a rollback of
//! the PDS directory does not affect them.
//!
//! One file is next to the PDS directory, and survives if that directory alone is restored, lost or wrongly mounted. An
//! optional second file is outside the volume, and survives a rollback of the whole volume. Both have the same
//! contents.

use crate::error::OpenError;
use crate::files;
use crate::layout::{decode_framed, encode_framed};
use crate::options::Options;
use crate::slot::lock;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader};
use highwater_disk::Disk;
use highwater_node::pds::Link;
use highwater_pds::Witness;
use highwater_repo::Tid;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// The version of a witness file.
pub const WITNESS_VERSION: u16 = 2;
const WITNESS_MAGIC: [u8; 8] = *b"HWPDSWIT";

/// Encodes a witness file.
#[must_use]
pub fn encode_witness(witness: &Witness) -> Vec<u8> {
    encode_framed(WITNESS_MAGIC, WITNESS_VERSION, |out| {
        out.u64(witness.nonce).u64(witness.seq).u64(witness.account).option(witness.rev, |out, rev| {
            out.u64(rev.bits());
        });
    })
}

/// Decodes a witness file.
/// # Errors
/// The file is corrupt or has an unknown version.
pub fn decode_witness(bytes: &Bytes) -> Result<Witness, DecodeError> {
    let mut input: Reader = decode_framed(bytes, WITNESS_MAGIC, WITNESS_VERSION)?;
    let (nonce, seq, account) = (input.u64()?, input.u64()?, input.u64()?);
    let rev = input.option(|input| Tid::from_bits(input.u64()?).ok_or(DecodeError::Invalid("revision")))?;
    input.finish()?;
    let witness = Witness { nonce, seq, rev, account };
    if witness.is_possible() { Ok(witness) } else { Err(DecodeError::Invalid("number of the stream")) }
}

#[derive(Debug, thiserror::Error)]
enum Unreadable {
    #[error("has unsupported format version {0}")]
    Version(u16),
    #[error("is invalid: {0}")]
    Invalid(DecodeError),
    #[error("cannot be read: {0}")]
    Io(std::io::Error),
}

/// A witness file and its last known contents: `Ok(None)` if absent, `Err` if unreadable.
struct WitnessFile {
    path: PathBuf,
    contents: Result<Option<Witness>, Unreadable>,
    /// Why the last write failed.
    failed: Option<String>,
}

impl WitnessFile {
    fn read(disk: &dyn Disk, path: &Path) -> Self {
        let contents = match files::read(disk, path) {
            Ok(None) => Ok(None),
            Ok(Some(bytes)) => match decode_witness(&bytes) {
                Ok(witness) => Ok(Some(witness)),
                Err(DecodeError::Version(version)) => Err(Unreadable::Version(version)),
                Err(error) => Err(Unreadable::Invalid(error)),
            },
            Err(error) => Err(Unreadable::Io(error)),
        };
        Self { path: path.to_path_buf(), contents, failed: None }
    }

    fn witness(&self) -> Option<Witness> {
        self.contents.as_ref().ok().copied().flatten()
    }

    /// Writes the file if its contents have changed.
    fn write(&mut self, disk: &dyn Disk, witness: Witness, is_beside: bool) {
        // A PDS that never had an account creates no file next to its directory.
        let nothing = is_beside && witness.account == 0 && witness.seq == 0;
        if nothing || self.witness() == Some(witness) {
            self.failed = None;
            return;
        }
        match files::replace(disk, &self.path, &encode_witness(&witness)) {
            Ok(()) => (self.contents, self.failed) = (Ok(Some(witness)), None),
            Err(error) => {
                tracing::warn!(
                    event = "witness_not_written",
                    path = %self.path.display(),
                    %error,
                    "cannot record issued sequence numbers, so a restore could reuse them; the next checkpoint will \
                     retry"
                );
                self.failed = Some(format!("{}: {error}", self.path.display()));
            }
        }
    }
}

/// The witness files of a PDS.
#[derive(Default)]
pub(crate) struct Witnesses {
    outside: Option<Mutex<WitnessFile>>,
    beside: Option<Mutex<WitnessFile>>,
    /// Whether there were no accounts at the last write. The first account is recorded as soon as it is durable.
    is_new: AtomicBool,
}

impl Witnesses {
    /// Reads the configured files.
    pub fn read(disk: &dyn Disk, options: &Options) -> Self {
        let read = |path: &Option<PathBuf>| path.as_ref().map(|path| Mutex::new(WitnessFile::read(disk, path)));
        Self {
            outside: read(&options.witness_path),
            beside: read(&options.witness_beside_path),
            is_new: AtomicBool::new(false),
        }
    }

    fn each(&self) -> impl Iterator<Item = std::sync::MutexGuard<'_, WitnessFile>> {
        self.outside.iter().chain(&self.beside).map(lock)
    }

    /// The contents of the file outside the volume.
    pub fn outside(&self) -> Option<Witness> {
        self.outside.as_ref().and_then(|file| lock(file).witness())
    }

    /// The contents of the file next to the PDS directory.
    pub fn beside(&self) -> Option<Witness> {
        self.beside.as_ref().and_then(|file| lock(file).witness())
    }

    /// Why the last write of either file failed.
    pub fn failed(&self) -> Option<String> {
        self.each().find_map(|file| file.failed.clone())
    }

    /// An error message for each unreadable file.
    pub fn unread(&self) -> Vec<String> {
        self.each()
            .filter_map(|file| Some(format!("{} {}", file.path.display(), file.contents.as_ref().err()?)))
            .collect()
    }

    /// Rejects an empty directory if a witness shows that it had accounts.
    /// # Errors
    /// [`OpenError::AccountsGone`].
    pub fn reject_if_lost(&self, directory: &Path) -> Result<(), OpenError> {
        let gone = |file: &WitnessFile| match &file.contents {
            Ok(Some(witness)) if witness.account > 0 => Some(format!(
                "{} records {} accounts and sequence numbers up to {}",
                file.path.display(),
                witness.account,
                witness.seq
            )),
            Ok(_) => None,
            Err(why) => Some(format!("{} {why}, so accounts may have existed here", file.path.display())),
        };
        let found = self.each().find_map(|file| gone(&file));
        found.map_or(Ok(()), |what| Err(OpenError::AccountsGone { directory: directory.to_path_buf(), what }))
    }

    /// Whether there were no accounts at the last write.
    pub fn is_new(&self) -> bool {
        self.is_new.load(Ordering::Relaxed)
    }

    /// Updates each file with the result of calling `merge` on its contents. `None` leaves the file unchanged.
    pub fn write(&self, disk: &dyn Disk, merge: impl Fn(Option<Witness>) -> Option<Witness>) {
        let is_new = merge(None).is_some_and(|witness| witness.account == 0);
        for (file, is_beside) in [(&self.outside, false), (&self.beside, true)] {
            let Some(file) = file else { continue };
            let mut file = lock(file);
            if let Some(witness) = merge(file.witness()) {
                file.write(disk, witness, is_beside);
            }
        }
        // Set this last. Once it is false, the first account is acknowledged without waiting for the files.
        self.is_new.store(is_new, Ordering::Relaxed);
    }
}

/// Records the high-water marks of a replica that does not lead, so that the PDS can be restored on its node too.
pub fn record_replica(link: &Link, disk: &dyn Disk, options: &Options) {
    let merge = |before| link.inspect(|replica| Witness::of(&replica.machine.state, before));
    Witnesses::read(disk, options).write(disk, merge);
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_disk::SimDisk;

    #[test]
    fn witnesses_are_new_until_the_first_account_is_written() {
        let disk = SimDisk::new(1);
        let mut options = Options::new("/pds", "example.com");
        options.witness_path = Some("/witness".into());
        let witnesses = Witnesses::read(&disk, &options);
        witnesses.write(&disk, |_| Some(Witness::default()));
        witnesses.write(&disk, |_| {
            assert!(witnesses.is_new());
            Some(Witness { account: 1, ..Witness::default() })
        });
        assert!(!witnesses.is_new());
    }
}
