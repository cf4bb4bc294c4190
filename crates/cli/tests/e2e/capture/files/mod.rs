//! `protect --files`.

mod busy;
mod clocks;
mod commands;
mod costs;
mod damage;
mod disks;
mod earlier_times;
mod excluded_later;
pub(super) mod interruptions;
mod live_restores;
mod logs;
mod messages;
mod mistakes;
mod older_disks;
mod outage_starts;
mod patterns;
mod pending;
mod provisional;
mod provisional_deletions;
mod restore_targets;
mod roots;
mod running;
mod silent;
mod starts;
mod verbs;

use super::place::Place;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Every path but Highwater's own and the databases, with all that a restore keeps of it.
pub fn tree(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut tree = BTreeMap::new();
    let mut unread = vec![root.to_owned()];
    while let Some(folder) = unread.pop() {
        for entry in folder.read_dir().expect("a folder").flatten() {
            if entry.file_name() == ".highwater" || entry.file_name().to_string_lossy().contains(".db") {
                continue;
            }
            let (path, found) = (entry.path(), entry.metadata().expect("it exists"));
            let time = (found.mtime(), found.mtime_nsec());
            let content = match path.read_link() {
                Ok(target) => format!("{time:?} {target:?}"),
                Err(_) if found.is_dir() => String::new(),
                Err(_) => format!("{time:?} {}", blake3::hash(&fs::read(&path).expect("a file"))),
            };
            let name = path.strip_prefix(root).expect("it is inside").to_owned();
            tree.insert(name, format!("{:o} {}:{} {content}", found.mode(), found.uid(), found.gid()));
            unread.extend(found.is_dir().then_some(path));
        }
    }
    tree
}

fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut noise);
    noise
}

fn write(place: &Place, name: &str, contents: impl AsRef<[u8]>) {
    let path = place.path(name);
    fs::create_dir_all(path.parent().expect("a folder"))
        .and_then(|()| fs::write(path, contents))
        .expect("it is written");
}

fn read(place: &Place, name: &str) -> Option<String> {
    fs::read_to_string(place.path(name)).ok()
}

/// The paths that `ls` lists with these arguments, separated by spaces.
#[track_caller]
fn listed(place: &Place, arguments: &str) -> String {
    let page = place.run(&format!("ls {arguments} --json")).json();
    Vec::from_iter(page["paths"].as_array().expect("a list").iter().filter_map(|row| row["path"].as_str())).join(" ")
}

/// The chunks in a `file://` bucket.
fn chunks(place: &Place) -> Vec<PathBuf> {
    let folders = place.path("replica/app").read_dir().expect("a bucket").flatten();
    let chunks = folders.filter_map(|folder| folder.path().join("chunk").read_dir().ok()).flatten().flatten();
    chunks.map(|chunk| chunk.path()).collect()
}
