//! Database files that were set aside in `lost/`, because they hold commits that the stream never received.

use super::inspect::read_json;
use super::layout::Layout;
use highwater_disk::Disk;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};

/// A database file that was set aside. The JSON file beside it holds these fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SetAside {
    /// The plain SQLite file.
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

impl fmt::Display for SetAside {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.reason == "history" {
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
    names.iter().filter(|name| name.ends_with(".db")).filter_map(read).collect()
}
