//! Keeps a program from starting on the part of a directory that `restore --into` has copied so far.

use crate::addresses;
use crate::db::files::options;
use crate::db::list;
use crate::restore::arguments::RestoreArguments;
use anyhow::{Context as _, Result};
use highwater_protect::Error;
use highwater_protect::ownership::record_at;
use highwater_protect::record::FROM_BACKUP;
use highwater_sqlite::capture::WriterRecord;

/// The mark in the record of the new URL. It stays unless [`Self::finish`] is called.
pub(super) struct Unfinished {
    /// `None` if nothing was marked.
    url: Option<String>,
}

impl Unfinished {
    /// Must precede any copy.
    pub fn begin(arguments: &RestoreArguments) -> Result<Self> {
        let Some(into) = &arguments.into else { return Ok(Self { url: None }) };
        let url = addresses::stream_url(into, arguments.url.trim_end_matches('/'));
        // A mistyped name must not keep another application from starting.
        let mark = |record: &mut WriterRecord| {
            if *record == WriterRecord::default() {
                record.moving_from = Some(FROM_BACKUP.to_owned());
            }
        };
        let is_marked = is_unused(&url) && update(&url, mark).context("nothing was restored")?;
        Ok(Self { url: is_marked.then_some(url) })
    }

    pub fn finish(self) -> Result<()> {
        let Some(url) = self.url else { return Ok(()) };
        let unmark = |record: &mut WriterRecord| _ = record.moving_from.take_if(|from| from == FROM_BACKUP);
        update(&url, unmark)
            .map(drop)
            .with_context(|| format!("{url} is restored, but its first start needs --start-empty"))
    }
}

/// Earlier releases have left no record.
fn is_unused(url: &str) -> bool {
    list::below(url, None).is_ok_and(|below| !below.is_database && below.databases.is_empty())
}

/// Returns whether the record has the mark afterwards.
fn update(url: &str, edit: impl FnMut(&mut WriterRecord)) -> Result<bool, Error> {
    match record_at(url, &options(None)).and_then(|record| Ok(record.update(edit)?)) {
        Ok(record) => Ok(record.moving_from.as_deref() == Some(FROM_BACKUP)),
        Err(error) if error.is_outage() => Err(error),
        // A key or a plan may allow only the databases' own streams.
        Err(_) => Ok(false),
    }
}
