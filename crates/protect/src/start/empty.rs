//! Decides whether the program may start without a database.

use crate::config::{Catalog, IfEmpty};
use crate::error::{Error, Result};
use highwater_sqlite::capture::quoted;
use std::path::Path;

const START_EMPTY: &str = "To begin with an empty database instead, without that data, start once with --start-empty";

/// Why `path` must not start empty, in case nothing can be restored from `url`. `is_transfer` says that the URL's
/// record names it.
pub(super) fn objection(
    catalog: &dyn Catalog,
    if_empty: IfEmpty,
    (url, path): (&str, &Path),
    is_transfer: bool,
) -> Result<Option<Error>> {
    Ok(match if_empty {
        IfEmpty::Start => None,
        _ if is_transfer => Some(unfinished_transfer(url, path)),
        IfEmpty::Refuse => Some(must_exist(url, path)),
        IfEmpty::Check => catalog.has_litestream_replica(url)?.then(|| litestream(url, path)),
    })
}

pub(super) fn must_exist(url: &str, path: &Path) -> Error {
    Error::EmptyStart(format!(
        "there is no database at {} or at {url}, and --must-exist forbids an empty start. Check the URL, the path and \
         their mounts. For a new application, start once without that flag",
        path.display()
    ))
}

fn unfinished_transfer(url: &str, file: &Path) -> Error {
    Error::EmptyStart(format!(
        "{} is missing, and the transfer of an existing database to {url} has not finished. To keep its data, let the \
         machine that has the file finish, or copy the file here, or repeat the interrupted `highwater db move`. \
         {START_EMPTY}",
        file.display()
    ))
}

fn litestream(url: &str, path: &Path) -> Error {
    let restore = if path.is_dir() {
        "restore each database into that directory with Litestream".to_owned()
    } else {
        format!("run `litestream restore -o {} {}`", quoted(path.display()), quoted(url))
    };
    Error::EmptyStart(format!(
        "there is no database at {}, and {url} holds a Litestream replica, which Highwater cannot read. To keep its \
         data, {restore}, and start again. {START_EMPTY}",
        path.display()
    ))
}
