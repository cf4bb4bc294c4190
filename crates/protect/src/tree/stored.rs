//! Tells the SQLite files that a program only stores, such as uploads, if a catalog can keep them as plain files.
//!
//! Such a file then gets no folder beside it, and keeps its mode and its time. It becomes a database once SQLite uses it.

use super::classify::{HEADER_BYTES, PAGE_BYTES_MIN, SQLITE_SUFFIXES, has_stream, with_suffix};
use super::files::{Files, Head};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

#[derive(Debug, Default)]
pub(crate) struct StoredFiles {
    /// No response would wait for a larger file, and it may be a database that was renamed.
    pub bytes_max: u64,
    /// A file under one of these names continues its stream.
    pub databases: BTreeSet<PathBuf>,
    /// The header with which each was found. A writer without a journal changes only that.
    pub headers: BTreeMap<PathBuf, Vec<u8>>,
}

impl StoredFiles {
    /// Decides for a valid database. `may_be_upload` says that it has arrived during a run, and no journal was seen.
    pub fn admit(&mut self, files: &impl Files, file: &Path, may_be_upload: bool) -> bool {
        let is_used = self.databases.contains(file)
            || has_stream(files, file)
            || SQLITE_SUFFIXES.iter().any(|suffix| files.exists(&with_suffix(file, suffix)));
        if let Some(Head { bytes, file_bytes }) = files.head(file, HEADER_BYTES).ok().filter(|_| !is_used) {
            // A stream would drop what follows the last page.
            let has_trailer = !file_bytes.is_multiple_of(PAGE_BYTES_MIN);
            let is_unchanged = self.headers.get(file).is_none_or(|earlier| *earlier == bytes);
            if is_unchanged && (has_trailer || (may_be_upload && file_bytes <= self.bytes_max)) {
                self.headers.insert(file.to_owned(), bytes);
                return true;
            }
        }
        self.headers.remove(file);
        self.databases.insert(file.to_owned());
        false
    }
}
