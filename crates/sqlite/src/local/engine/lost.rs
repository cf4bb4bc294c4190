//! Database files that were set aside in `lost/`, because they hold commits that the stream never received.

use super::delta;
use crate::formats::layout::Layout;
use crate::sys::json_file::read_json;
use highwater_client::code::{Code, Coded};
use highwater_disk::{Disk, OpenMode};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::{fmt, io};

/// The newest files stay plain SQLite files. Older ones are stored as their differences from one of them.
const PLAIN_FILES_MAX: usize = 2;
/// The file that the differences refer to.
const BASE: &str = "base";

/// A database file that was set aside. The JSON file beside it holds these fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SetAside {
    /// The plain SQLite file, or an older one's `.delta`.
    #[serde(skip_deserializing, serialize_with = "as_text")]
    pub path: PathBuf,
    /// Why the database stopped replicating: a `StopCode` as text, such as `fenced`.
    pub reason: String,
    /// The last commit that the stream acknowledged.
    pub acknowledged: u64,
    /// The last commit in the file.
    pub commit: u64,
}

/// A path need not be UTF-8.
fn as_text<S: serde::Serializer>(path: &Path, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&path.display())
}

impl Coded for SetAside {
    fn kind(&self) -> Code {
        Code::named(&self.reason)
    }
}

impl fmt::Display for SetAside {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.kind() == Code::History {
            let path = self.path.display();
            return write!(f, "the stream was restored or recreated, and may lack commits of the earlier file, {path}");
        }
        write!(
            f,
            "another machine took over before {} local commit(s) were acknowledged. They are kept in {}; see `highwater db \
             export-lost`",
            self.commit.saturating_sub(self.acknowledged),
            self.path.display()
        )
    }
}

/// The files that were set aside, oldest first.
pub(crate) fn list(disk: &dyn Disk, layout: &Layout) -> Vec<SetAside> {
    let mut names = disk.list(&layout.lost()).unwrap_or_default();
    names.sort();
    let read = |name: &String| {
        let path = layout.lost().join(name);
        let record: SetAside = serde_json::from_value(read_json(disk, &path.with_extension("json")).ok()?).ok()?;
        Some(SetAside { path, ..record })
    };
    // Both exist if `compact` was interrupted, and the delta may then be incomplete.
    let is_only_delta =
        |name: &str| name.strip_suffix(".delta").is_some_and(|stem| !names.contains(&format!("{stem}.db")));
    names.iter().filter(|name| name.ends_with(".db") || is_only_delta(name)).filter_map(read).collect()
}

impl SetAside {
    pub(crate) fn is_delta(&self) -> bool {
        self.path.extension().is_some_and(|extension| extension == "delta")
    }
}

/// Replaces all but the newest plain files by deltas.
pub(crate) fn compact(disk: &dyn Disk, layout: &Layout) -> io::Result<()> {
    let base = layout.lost().join(BASE);
    let plain = list(disk, layout).into_iter().filter(|file| !file.is_delta());
    for SetAside { path, .. } in plain.rev().skip(PLAIN_FILES_MAX) {
        // Someone has it open, or its last commits are in that file.
        if disk.exists(&Layout::of(&path).sidecar("-wal"))? {
            continue;
        }
        let has_base = disk.exists(&base)?;
        let base_file = disk.open(if has_base { &base } else { &path }, OpenMode::Read)?;
        let target = disk.open(&path.with_extension("delta"), OpenMode::Create)?;
        delta::encode(&*base_file, &*disk.open(&path, OpenMode::Read)?, &*target)?;
        target.sync_all()?;
        delta::decode(&*base_file, &*target, &mut |_, _| Ok(()))?;
        disk.sync_directory(&layout.lost())?;
        if has_base { disk.remove(&path) } else { disk.rename(&path, &base) }?;
        disk.sync_directory(&layout.lost())?;
    }
    Ok(())
}

/// Rebuilds the file that a delta stands for.
pub(crate) fn expand(disk: &dyn Disk, kept: &SetAside, output: &Path) -> io::Result<()> {
    let base = disk.open(&kept.path.with_file_name(BASE), OpenMode::Read)?;
    let output = disk.open(output, OpenMode::Create)?;
    output.set_length(0)?;
    delta::decode(&*base, &*disk.open(&kept.path, OpenMode::Read)?, &mut |bytes, at| output.write_at(bytes, at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_disk::SimDisk;

    fn contents(number: usize) -> Vec<u8> {
        let mut bytes = vec![0; 20_000 + 100 * number];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        bytes[number] ^= 1;
        bytes
    }

    #[test]
    fn compaction_loses_no_file_at_any_power_cut() {
        let layout = Layout::of(Path::new("/app.db"));
        for operations in 0.. {
            let disk = SimDisk::new(operations);
            for folder in [layout.folder.clone(), layout.lost()] {
                disk.create_directory(&folder).expect("a directory");
                disk.sync_directory(folder.parent().expect("a parent")).expect("a sync");
            }
            for number in 0..5 {
                let path = layout.lost().join(format!("{number}.db"));
                let file = disk.open(&path, OpenMode::Create).expect("a file");
                file.write_at(&contents(number), 0).and_then(|()| file.sync_all()).expect("a write");
                let record = r#"{"reason": "fenced", "acknowledged": 1, "commit": 2}"#;
                crate::local::settings::replace(&disk, &path.with_extension("json"), record).expect("a write");
            }
            disk.stop_at(disk.operations() + operations);
            let is_complete = compact(&disk, &layout).is_ok() && !disk.stopped();
            disk.power_loss();
            disk.clear_faults();
            compact(&disk, &layout).expect("it resumes");
            let files = list(&disk, &layout);
            assert_eq!(Vec::from_iter(files.iter().map(SetAside::is_delta)), [true, true, true, false, false]);
            for (number, kept) in files[..3].iter().enumerate() {
                let open = |path: &Path| disk.open(path, OpenMode::Read).expect("it exists");
                assert!(open(&kept.path).length().expect("a length") < 1_000);
                expand(&disk, kept, Path::new("/out")).expect("it expands");
                let mut bytes = vec![0; contents(number).len()];
                open(Path::new("/out")).read_exact_at(&mut bytes, 0).expect("a read");
                assert!(bytes == contents(number));
            }
            if is_complete {
                break;
            }
        }
    }
}
