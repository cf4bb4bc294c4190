//! Says what a stored state lacks, in the same words for a start, a restore and the status.

use super::catalog::Catalog;
use super::local::disk::Disk;
use super::name::Name;
use super::system::{now_ms, show_time};
use highwater_client::code::Code;
use highwater_sqlite::capture::{Condition, key_flag, quoted};
use std::collections::BTreeSet;

/// What is wrong with a path whose latest contents were not stored. The text follows the path.
fn describe(catalog: &Catalog, name: &Name) -> &'static str {
    if catalog.torn.contains(name) {
        "is torn and may be corrupt, because it changed during every read"
    } else if catalog.entries.contains_key(name) {
        "may be outdated or cut short, because its upload had not ended"
    } else {
        "is missing, because its upload had not ended"
    }
}

/// The paths that are torn or were lost, each with its description.
pub(super) fn describe_all(catalog: &Catalog) -> impl Iterator<Item = (String, String)> {
    let names = catalog.lost.keys().chain(&catalog.torn);
    names.map(|name| (name.to_string(), describe(catalog, name).to_owned()))
}

/// A store may need the lost file, so the directory is not protected until the program or the operator has dealt with it.
pub(super) fn condition(catalog: &Catalog) -> Option<Condition> {
    let name = catalog.lost.keys().next()?;
    let text = format!(
        "{name} {}. Write it again, go back to the last whole state, or accept the loss by giving this directory to \
         `highwater db dismiss`",
        describe(catalog, name)
    );
    Some(Condition::coded(Code::DatabaseMissing, text))
}

/// For a start, which has found that these pending paths are `lost` too.
pub(super) fn warn(disk: &Disk, url: &str, catalog: &Catalog, lost: &[Name]) {
    let names = BTreeSet::from_iter(lost.iter().chain(catalog.lost.keys()));
    for name in &names {
        log!("warning: {} {}", disk.path(name).display(), describe(catalog, name));
    }
    if let Some(advice) = way_back(url, catalog)
        && !names.is_empty()
    {
        log!("{advice}");
    }
}

/// Names the commands that bring back the last whole state.
pub(super) fn way_back(url: &str, catalog: &Catalog) -> Option<String> {
    let time_ms = catalog.whole_time_ms(now_ms())?;
    let (flags, url) = (format!("--at {}{}", show_time(time_ms), key_flag(url)), quoted(url));
    let rest = if catalog.is_in_window(time_ms, now_ms()) {
        format!("`highwater db rollback {url} {flags}` goes back to it")
    } else {
        "It precedes the retention window, so its databases may be newer".to_owned()
    };
    Some(format!(
        "Deletions wait for uploads, so the stored directory may also have paths that the program has deleted or renamed. \
         `highwater db restore {url} whole/ {flags}` restores the last whole state, without any later write. {rest}"
    ))
}
