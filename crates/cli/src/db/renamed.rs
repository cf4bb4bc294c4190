//! The old names of a directory's renamed databases, which a restore and a move leave out.

use super::capture::failure;
use anyhow::Result;
use highwater_protect::ownership::record_at;
use highwater_protect::{Error, still_renamed};
use highwater_sqlite::capture::Options;
use std::collections::BTreeSet;

pub(super) fn old_names(url: &str, options: &Options) -> Result<BTreeSet<String>> {
    let read = || -> Result<_, Error> {
        let record = record_at(url, options)?.read()?;
        still_renamed(url, &record.renamed, |_| true, options)
    };
    match read() {
        Ok(renamed) => Ok(renamed.into_keys().collect()),
        Err(error) if error.is_outage() => Err(failure(error)),
        // A key may allow only the databases' own streams. Nothing is left out then.
        Err(_) => Ok(BTreeSet::new()),
    }
}
