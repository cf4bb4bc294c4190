//! What a URL records of its writer: the host, the deployment, a directory's members, and unfinished operations
//! (`docs/formats/capture.md`).

use super::access::DirectoryAccess;
use super::context::{CaptureError, Options};
use super::lines::LineStream;
use super::stream_end::StreamEnd;
use crate::local::engine::wall;
use highwater_base::Millis;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const CONTENT_TYPE: &str = "application/vnd.highwater.writer.v1";

/// The record at the URL of a database or a directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct WriterRecord {
    /// The host of the last start.
    pub host: Option<String>,
    /// Only a capture with this name may claim.
    pub deployment: Option<String>,
    /// Existing databases whose first upload has begun and is not known to have ended. Each is a path in the
    /// directory, or empty for the database at the URL itself.
    pub transfers: BTreeSet<String>,
    /// The URL's databases belong to a protected directory above it, which takes them back at its next start.
    pub part: bool,
    /// The old paths of databases that are replicated under a new one. An entry counts only while the stream of that
    /// path still has this end.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub renamed: BTreeMap<String, StreamEnd>,
    /// When `renamed` was last changed, in Unix milliseconds. It leads to the line that was the last at some time.
    #[serde(skip_serializing_if = "Option::is_none")]
    renamed_ms: Option<u64>,
    /// The same as `renamed` for the paths that databases have left most recently in any other way. A start restores these.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub deleted: BTreeMap<String, StreamEnd>,
    /// A new machine asks the run with these pending files to stop (`docs/formats/capture.md`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handover: Option<(u64, u64)>,
    /// The paths of a directory's databases that have been replicated. An empty one stands for its other files.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub members: BTreeSet<String>,
    /// The members that were lost, and without which a program has been started.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub lost: BTreeSet<String>,
    /// The last rollback of the whole directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback: Option<RollbackRecord>,
    /// A move from this URL has not finished, so the copies here may lack later commits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moving_from: Option<String>,
    /// The damage that a command has found, until the writer takes it over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage: Option<Findings>,
    /// The directory's own path at the last start, so that commands accept the paths that begin with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// The members that were uploaded again after a loss. Each has existed before its stream's first commit.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub lost_history: BTreeSet<String>,
    /// The directory's own mode and owner, if its files are protected. Their catalog has no entry for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<DirectoryAccess>,
}

/// A rollback of a directory that has fenced its program.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RollbackRecord {
    /// Identifies the process that carries it out.
    pub id: u64,
    /// The time to which it goes back, in Unix milliseconds.
    pub at_ms: u64,
    /// A rollback to this time undoes it.
    pub undo_ms: Option<u64>,
    /// Until it has finished, the last commit of each database before it.
    pub commits: BTreeMap<String, u64>,
    /// Every database and file has gone back.
    pub finished: bool,
    /// A program has been started since it finished.
    pub restarted: bool,
    /// When it finished. From its undo time until then, the directory was a mix of two states.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished_ms: Option<u64>,
    /// It stands for a start with `--adopt` that is not wholly stored, and `at_ms` precedes that. `restarted` then says
    /// that another disk has run since.
    #[serde(rename = "adoption", skip_serializing_if = "std::ops::Not::not")]
    pub is_adoption: bool,
}

/// The stored parts of a directory that are missing or corrupt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Findings {
    /// The paths of databases.
    pub databases: BTreeSet<String>,
    /// The chunks of the other files, in hexadecimal. Empty if only their catalog is damaged.
    pub chunks: Option<BTreeSet<String>>,
}

/// The stream that holds a [`WriterRecord`].
pub struct WriterStream(LineStream);

impl WriterStream {
    /// Follows the URL of the database or the directory.
    pub const SUFFIX: &str = "/.protect/writer";

    /// Sends no request. Requests fail after `timeout` without progress, and are retried for the options' timeout.
    /// # Errors
    /// The URL or the client's settings are invalid.
    pub fn new(url: &str, options: &Options, timeout: Duration) -> Result<Self, CaptureError> {
        let url = format!("{}{}", url.trim_end_matches('/'), Self::SUFFIX);
        Ok(Self(LineStream::new(&url, CONTENT_TYPE, options, timeout)?.retrying_for(options.timeout)))
    }

    /// The record, which is empty if none was written.
    /// # Errors
    /// The record could not be read.
    pub fn read(&self) -> Result<WriterRecord, CaptureError> {
        Ok(self.0.last()?.unwrap_or_default())
    }

    /// The entries that [`WriterRecord::renamed`] had at this time. One leaves the record when its name is used again.
    /// # Errors
    /// The record could not be read.
    pub fn renamed_at(&self, time: Millis) -> Result<BTreeMap<String, StreamEnd>, CaptureError> {
        let is_early = |record: &WriterRecord| record.renamed_ms.is_none_or(|changed_ms| changed_ms <= time.0);
        Ok(self.0.last_where(is_early)?.unwrap_or_default().renamed)
    }

    /// Whether a record was written, and has not been deleted.
    /// # Errors
    /// The stream could not be read.
    pub fn exists(&self) -> Result<bool, CaptureError> {
        self.0.has_lines()
    }

    /// Whether the record reads as empty because its last line is lost or corrupt.
    /// # Errors
    /// The stream could not be read.
    pub fn is_damaged(&self) -> Result<bool, CaptureError> {
        Ok(self.exists()? && self.0.last::<WriterRecord>()?.is_none())
    }

    /// Replaces the record.
    /// # Errors
    /// The record may not have been stored.
    pub fn write(&self, record: &WriterRecord) -> Result<(), CaptureError> {
        self.0.append(record)
    }

    /// Changes the record, and returns it. If another process changes it meanwhile, `edit` runs again.
    /// # Errors
    /// The record could not be read, or may not have been stored.
    pub fn update(&self, mut edit: impl FnMut(&mut WriterRecord)) -> Result<WriterRecord, CaptureError> {
        self.0.update(|record: &mut WriterRecord| {
            let renamed = record.renamed.clone();
            edit(record);
            if record.renamed != renamed {
                record.renamed_ms = Some(wall().0);
            }
        })
    }

    /// Makes the loss of the last change show as damage.
    /// # Errors
    /// That may not have been stored.
    pub fn record_end(&self) -> Result<(), CaptureError> {
        self.0.record_end()
    }

    /// Deletes the record, if there is one.
    /// # Errors
    /// The record may not have been deleted.
    pub fn delete(&self) -> Result<(), CaptureError> {
        self.0.delete()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_version_1_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/writer-1.json"));
        let record: WriterRecord = serde_json::from_str(golden).unwrap();
        assert_eq!(record.deployment.as_deref(), Some("production"));
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_a_deleted_database_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/writer-1-deleted.json"));
        let record: WriterRecord = serde_json::from_str(golden).unwrap();
        assert_eq!(Vec::from_iter(record.deleted.keys()), ["import.db"]);
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_members_and_operations_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/writer-1-members.json"));
        let record: WriterRecord = serde_json::from_str(golden).unwrap();
        assert_eq!(Vec::from_iter(&record.members), ["", "app.db"]);
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_the_directorys_path_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/writer-1-directory.json"));
        let record: WriterRecord = serde_json::from_str(golden).unwrap();
        assert_eq!(record.directory.as_deref(), Some("/srv/data"));
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_a_finished_rollback_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/writer-1-finished.json"));
        let record: WriterRecord = serde_json::from_str(golden).unwrap();
        assert_eq!(record.rollback.as_ref().unwrap().finished_ms, Some(3_000));
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_an_adoption_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/writer-1-adoption.json"));
        let record: WriterRecord = serde_json::from_str(golden).unwrap();
        assert!(record.rollback.as_ref().unwrap().is_adoption);
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_a_lost_history_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/writer-1-lost-history.json"));
        let record: WriterRecord = serde_json::from_str(golden).unwrap();
        assert_eq!(Vec::from_iter(&record.lost_history), ["app.db"]);
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_the_directorys_mode_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/writer-1-access.json"));
        let record: WriterRecord = serde_json::from_str(golden).unwrap();
        assert!(record.access.is_some());
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_a_handover_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/writer-1-handover.json"));
        let record: WriterRecord = serde_json::from_str(golden).unwrap();
        assert_eq!(record.handover, Some((7, 12)));
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_a_name_that_a_rollback_has_vacated_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/writer-1-vacated.json"));
        let record: WriterRecord = serde_json::from_str(golden).unwrap();
        assert!(record.renamed["import.db"].by_rollback && record.renamed_ms == Some(2_000));
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }

    #[test]
    fn record_with_a_renamed_database_is_read_and_written_unchanged() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/writer-1-renamed.json"));
        let record: WriterRecord = serde_json::from_str(golden).unwrap();
        assert_eq!(Vec::from_iter(record.renamed.keys()), ["import.db"]);
        assert_eq!(serde_json::to_string(&record).unwrap(), golden.trim_end());
    }
}
