//! One member's steps in a rotation of the cluster secret, and the file of secrets that it accepts until the rotation
//! ends (`docs/formats/cluster.md`).

use crate::data_dir::member::Member;
use crate::data_dir::small_file::{read, with_digest, write};
use highwater_base::codec::Writer;
use highwater_disk::Disk;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

const NAME: &str = "member.rotation";
const MAGIC: &[u8; 8] = b"HWROTATE";
const VERSION: u16 = 1;

/// Limit on the accepted secrets, which accumulate if rotations are left unfinished.
const ACCEPTED_MAX: usize = 32;

/// The steps of a rotation, each with the new secret. Every member takes one before any takes the next.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum RotationStep {
    /// Accept the new secret from peers, as well as the current one.
    Accept([u8; 32]),
    /// Authenticate to peers with the new secret.
    Present([u8; 32]),
    /// Accept only the new secret.
    Finish([u8; 32]),
}

impl RotationStep {
    /// The steps of a rotation to `secret`, in order.
    #[must_use]
    pub fn all(secret: [u8; 32]) -> [Self; 3] {
        [Self::Accept(secret), Self::Present(secret), Self::Finish(secret)]
    }

    /// Takes the step durably, and returns the further secrets that the member accepts then. Repeating it changes nothing.
    /// # Errors
    /// The disk's, or that another rotation is in the way.
    pub fn take(self, disk: &dyn Disk, data: &Path, member: &mut Member) -> io::Result<Vec<[u8; 32]>> {
        let mut accepted = load(disk, data)?;
        let newest = accepted.last().copied().unwrap_or(member.secret);
        match self {
            Self::Accept(secret) if accepted.contains(&secret) => {}
            Self::Accept(_) if accepted.len() >= ACCEPTED_MAX => {
                return Err(io::Error::other("too many rotations were left unfinished"));
            }
            Self::Accept(secret) => {
                if accepted.is_empty() {
                    accepted.push(member.secret);
                }
                accepted.push(secret);
                store(disk, data, &accepted)?;
            }
            // If two rotations overlap, this keeps either from dropping a secret that the other already uses.
            Self::Present(secret) | Self::Finish(secret) if secret != newest => {
                return Err(io::Error::other("another rotation has begun"));
            }
            Self::Present(secret) => {
                Member { secret, ..member.clone() }.write(disk, data)?;
                member.secret = secret;
            }
            Self::Finish(_) => {
                accepted.clear();
                store(disk, data, &accepted)?;
            }
        }
        Ok(accepted)
    }
}

/// The accepted secrets, the newest last. Empty outside a rotation.
/// # Errors
/// The disk's, or that the file is corrupt.
pub fn load(disk: &dyn Disk, data: &Path) -> io::Result<Vec<[u8; 32]>> {
    let body = read(disk, &data.join(NAME), MAGIC, VERSION)?.unwrap_or_default();
    Ok(body.as_chunks().0.to_vec())
}

/// Replaces the accepted secrets, durably.
pub(crate) fn store(disk: &dyn Disk, data: &Path, secrets: &[[u8; 32]]) -> io::Result<()> {
    if secrets.is_empty() {
        if disk.exists(&data.join(NAME))? {
            disk.remove(&data.join(NAME))?;
        }
        return disk.sync_directory(data);
    }
    let mut writer = Writer::new();
    writer.raw(MAGIC).u16(VERSION).raw(secrets.as_flattened());
    write(disk, data, "member.tmp", NAME, &with_digest(writer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_keeps_its_bytes() {
        let (disk, data, secrets) = (highwater_disk::SimDisk::new(1), Path::new("/"), [[7; 32], [8; 32]]);
        store(&disk, data, &secrets).expect("written");
        assert_eq!(disk.files()[0].1, include_bytes!("../../golden/rotation-1.bin"));
        assert_eq!(load(&disk, data).expect("readable"), secrets);
    }
}
