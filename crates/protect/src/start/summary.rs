//! The line in which a start says what it did. Scripts wait for its verbs.

use crate::files::{Amount, Opening};
use crate::member::Database;
use crate::words::counted;
use highwater_sqlite::capture::Started;
use indicatif::HumanBytes;
use std::sync::Arc;

const IF_UNEXPECTED: &str = "If you expected data, check that URL and any mount; --must-exist refuses such a start";

pub(super) struct Summary {
    pub text: String,
    /// The program starts without a database, which a wrong URL or a missing mount can cause.
    pub is_empty: bool,
}

fn size(database: &Database) -> u64 {
    database.name.file.metadata().map_or(0, |file| file.len())
}

pub(super) fn of_file(database: &Database) -> Summary {
    let (file, url, size) = (database.name.file.display(), &database.name.url, HumanBytes(size(database)));
    let text = match database.capture.started() {
        Started::Restored(commit) => format!("{file}: restored to commit {commit} ({size}) from {url}"),
        Started::Continued(commit) => format!("{file}: continued at commit {commit} of {url}"),
        Started::Uploading => format!("{file}: uploading the existing file ({size}) to {url}"),
        _ => format!("{file}: found no database here or at {url}, and starts empty. {IF_UNEXPECTED}"),
    };
    Summary { text, is_empty: database.capture.started() == Started::Empty }
}

pub(super) fn of_directory(databases: &[Arc<Database>], files: Option<&Opening>, url: &str) -> Summary {
    let amount = |is_kind: fn(Started) -> bool| {
        Amount::of(databases.iter().filter(|it| is_kind(it.capture.started())).map(|it| size(it)))
    };
    let [restored, continued, uploading] = files.map(Opening::amounts).unwrap_or_default();
    let actions = [
        ("restored", "from", describe(amount(|it| matches!(it, Started::Restored(_))), restored)),
        ("continued", "at", describe(amount(|it| matches!(it, Started::Continued(_))), continued)),
        ("uploading", "to", describe(amount(|it| it == Started::Uploading), uploading)),
    ];
    let mut parts = Vec::new();
    for (verb, preposition, what) in actions {
        let place = if parts.is_empty() { format!(" {preposition} {url}") } else { String::new() };
        parts.extend(what.map(|what| format!("{verb} {what}{place}")));
    }
    let is_empty = amount(|it| it != Started::Empty).count == 0 && !files.is_some_and(Opening::has_stored_files);
    let text = match (is_empty, parts.is_empty()) {
        (true, true) => format!("found no database to protect here or at {url}, and starts empty. {IF_UNEXPECTED}"),
        (true, false) => format!(
            "{}. That URL held nothing, and there is no database to protect here, so any database starts empty. {IF_UNEXPECTED}",
            parts.join(", ")
        ),
        (false, true) => format!("continued at {url}"),
        (false, false) => parts.join(", "),
    };
    Summary { text, is_empty }
}

/// Such as `1 database and 2 files (8.00 KiB)`. `None` if there is neither.
fn describe(databases: Amount, files: Amount) -> Option<String> {
    let kinds = [(databases.count, "database"), (files.count, "file")].into_iter().filter(|(count, _)| *count > 0);
    let kinds = Vec::from_iter(kinds.map(|(count, noun)| counted(count, noun)));
    (!kinds.is_empty()).then(|| format!("{} ({})", kinds.join(" and "), HumanBytes(databases.plus(files).bytes)))
}
