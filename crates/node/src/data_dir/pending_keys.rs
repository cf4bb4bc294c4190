//! Files for API keys that were created while a cluster member was stopped. The node proposes them to the control group
//! (the Raft group for cluster metadata) once it runs and reaches a majority.

use crate::data_dir::small_file::{read, with_digest, write};
use crate::data_dir::{OpenError, restore_marker};
use highwater_base::Millis;
use highwater_base::codec::Writer;
use highwater_control::{Command, CreateKey, Operation};
use highwater_disk::Disk;
use std::io;
use std::path::{Path, PathBuf};

const PREFIX: &str = "pending-key-";
const MAGIC: &[u8; 8] = b"HWNEWKEY";
const VERSION: u16 = 1;

/// Writes a pending API key to the data directory of a stopped member.
/// # Errors
/// If the directory is in use or cannot be written.
pub fn add(disk: &dyn Disk, data: &Path, key: CreateKey) -> Result<(), OpenError> {
    let _lock = restore_marker::stopped(disk, data)?;
    store(disk, data, key).map_err(|error| OpenError::Io { path: data.to_owned(), error })
}

fn store(disk: &dyn Disk, data: &Path, key: CreateKey) -> io::Result<()> {
    let name = format!("{PREFIX}{}", key.id);
    // With a request ID, proposing it again neither creates a second key nor undoes a revocation.
    let operation = Operation::CreateKey(CreateKey { request: Some(name.clone()), ..key });
    let mut writer = Writer::new();
    writer.raw(MAGIC).u16(VERSION).raw(&Command { at: Millis(0), operation }.encode());
    write(disk, data, "key.tmp", &name, &with_digest(writer))
}

/// The files of the pending keys.
pub(crate) fn list(disk: &dyn Disk, data: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(disk.list(data)?.iter().filter(|name| name.starts_with(PREFIX)).map(|name| data.join(name)).collect())
}

/// Reads a pending key's file, and returns the operation to propose.
pub(crate) fn load(disk: &dyn Disk, path: &Path) -> io::Result<Operation> {
    let body = read(disk, path, MAGIC, VERSION)?.ok_or(io::ErrorKind::NotFound)?;
    Ok(Command::decode(body).map_err(io::Error::other)?.operation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::Digest;
    use highwater_control::{KeyId, Scopes};

    #[test]
    fn version_1_keeps_its_bytes() {
        let (disk, data) = (highwater_disk::SimDisk::new(1), Path::new("/"));
        let key = CreateKey {
            id: KeyId::new(7),
            secret: Digest([1; 32]),
            scopes: Scopes::parse("admin").expect("a scope"),
            prefixes: Vec::new(),
            account: None,
            expires: None,
            note: "rescue".to_owned(),
            request: None,
        };
        store(&disk, data, key.clone()).expect("written");
        assert_eq!(disk.files()[0].1, include_bytes!("../../golden/pending-key-1.bin"));
        let loaded = load(&disk, &list(&disk, data).expect("listed")[0]).expect("readable");
        assert_eq!(loaded, Operation::CreateKey(CreateKey { request: Some(format!("{PREFIX}{}", key.id)), ..key }));
    }
}
