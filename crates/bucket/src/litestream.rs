//! Recognizes a replica of Litestream, so that a start does not take its prefix for an empty one.
//!
//! Version 0.3 writes `generations/ID/snapshots/N.snapshot.lz4` and `generations/ID/wal/….wal.lz4`. Version 0.5 writes
//! `LEVEL/….ltx`, with four digits, to S3, and `ltx/LEVEL/….ltx` elsewhere.

use crate::format::is_incarnation;
use crate::location::join;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use highwater_objects::{Fault, Objects};

/// Bounds the time and the bill if the prefix holds something else.
const FOLDERS_MAX: usize = 256;
/// Folders that are opened at a time.
const CONCURRENT_FOLDERS: usize = 16;
/// Objects that are looked at in a folder, and folders that are looked into in a replica.
const SAMPLE: usize = 10;
const EXTENSIONS: [&str; 3] = [".ltx", ".snapshot.lz4", ".wal.lz4"];

pub(crate) async fn has_replica(objects: &dyn Objects, prefix: &str) -> Result<bool, Fault> {
    let mut level = vec![prefix.to_owned()];
    let mut budget = FOLDERS_MAX;
    while !level.is_empty() {
        level.truncate(budget);
        budget -= level.len();
        let visits = stream::iter(std::mem::take(&mut level)).map(|folder| visit(objects, folder));
        let mut visits = visits.buffered(CONCURRENT_FOLDERS);
        while let Some(visited) = visits.try_next().await? {
            match visited {
                Visited::Replica => return Ok(true),
                Visited::Subfolders(folders) => level.extend(folders),
            }
        }
    }
    Ok(false)
}

enum Visited {
    Replica,
    Subfolders(Vec<String>),
}

async fn visit(objects: &dyn Objects, folder: String) -> Result<Visited, Fault> {
    // Every mounted disk has `lost+found`, which only root can list.
    let mut names = objects.folders(&folder).await?;
    names.retain(|name| !is_incarnation(name) && name != "lost+found");
    for name in &names {
        for candidate in folders_of_files(objects, &folder, name).await? {
            let listed = objects.list(&candidate, None, SAMPLE).await?;
            if listed.iter().any(|object| EXTENSIONS.iter().any(|extension| object.name.ends_with(extension))) {
                return Ok(Visited::Replica);
            }
        }
    }
    Ok(Visited::Subfolders(names.iter().map(|name| join(&folder, name)).collect()))
}

/// Where a replica at `folder` would have files, below its subfolder `name`.
async fn folders_of_files(objects: &dyn Objects, folder: &str, name: &str) -> Result<Vec<String>, Fault> {
    let path = join(folder, name);
    let leaves: &[&str] = match name.as_bytes() {
        [b'0', b'0', b'0', b'0'..=b'9'] => return Ok(vec![path]),
        b"ltx" => &[""],
        b"generations" => &["snapshots", "wal"],
        _ => return Ok(Vec::new()),
    };
    let mut folders = Vec::new();
    for child in objects.folders(&path).await?.iter().take(SAMPLE) {
        folders.extend(leaves.iter().map(|leaf| join(&join(&path, child), leaf)));
    }
    Ok(folders)
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_objects::memory::{Conditions, MemoryStore, finish};

    #[test]
    fn each_layout_is_found_at_and_below_a_prefix() {
        for (name, is_replica) in [
            ("0009/0000000000000001-0000000000000001.ltx", true),
            ("ltx/0/0000000000000002-0000000000000002.ltx", true),
            ("generations/0123456789abcdef/snapshots/00000000.snapshot.lz4", true),
            ("generations/0123456789abcdef/wal/00000000_00000000.wal.lz4", true),
            ("0001/root", false),
            ("generations/x/snapshots/root", false),
            ("papers/thesis.ltx", false),
        ] {
            let store = MemoryStore::new(1, Conditions::Enforced);
            store.contents().insert(format!("app/tenants/a.db/{name}"), Vec::new());
            let found =
                ["app", "app/tenants/a.db", "app/tenants/a"].map(|at| finish(has_replica(&&store, at)).unwrap());
            assert_eq!(found, [is_replica, is_replica, false], "{name}");
        }
    }
}
