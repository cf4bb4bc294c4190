//! What a directory's record adds to the commands that read it: lost members, unfinished operations, and repairs.

use super::failure::failure;
use super::files::options;
use super::{holder, list, times};
use anyhow::Result;
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_client::code::{Code, Coded};
use highwater_protect::files::Stored;
use highwater_protect::record::{self, FILES};
use highwater_sqlite::capture::{DirectoryStream, WriterRecord, key_flag, quoted};
use std::collections::BTreeSet;

/// Warns of an unfinished operation, and names and returns the members of which nothing is left. `stored` are those
/// that the command has found.
pub(super) fn check(url: &str, stored: &BTreeSet<String>, nodes: Option<&Nodes>) -> Result<BTreeSet<String>> {
    let url = url.trim_end_matches('/');
    check_record(url, &record::read(url, &options(nodes)).map_err(failure)?, stored, nodes)
}

/// Like [`check`], for a caller that has read the record.
pub(super) fn check_record(
    url: &str,
    record: &WriterRecord,
    stored: &BTreeSet<String>,
    nodes: Option<&Nodes>,
) -> Result<BTreeSet<String>> {
    record::warn_if_damaged(url, record, &options(nodes));
    let rollback = record::unfinished_rollback(url, record).map(|condition| condition.message);
    for text in rollback.into_iter().chain(record::unfinished_move(url, record)) {
        eprintln!("highwater: warning: {text}");
    }
    let mut lost = if record.members.is_subset(stored) {
        record.lost.clone()
    } else {
        &record.lost | &unlisted_members(url, record, nodes)?
    };
    for member in &lost {
        eprintln!("highwater: warning: {}", record::describe_loss(url, member));
    }
    if record.moving_from.is_some() {
        for name in record.transfers.difference(stored).filter(|name| !name.is_empty()) {
            eprintln!("highwater: warning: {name} has not arrived");
            lost.insert(name.clone());
        }
    }
    Ok(lost)
}

/// The stream of a directory's starts holds no data, but a rollback or a move cannot fence the program without it.
pub(super) fn warn_of_unusable_starts(url: &str, nodes: Option<&Nodes>) {
    if DirectoryStream::exists(url, &options(nodes)).is_err_and(|error| error.kind() == Code::Rejected) {
        eprintln!(
            "highwater: warning: the record of the starts at {url} is damaged. No data is lost, but a rollback or a move fails \
             until `protect` starts, or you run `highwater db dismiss {}{}`",
            quoted(format!("{url}{}", DirectoryStream::SUFFIX)),
            key_flag(url)
        );
    }
}

/// Says so if a directory's state is that of `used` rather than of `wanted`.
pub(super) fn warn_if_earlier(used: Millis, wanted: Millis) {
    if used < wanted {
        eprintln!(
            "highwater: warning: files were changing at that time, so this is the state of {}, {} ms earlier, at which \
             they belong to the rows. One database's own URL restores its later commits",
            times::show(Some(used)).unwrap_or_default(),
            wanted.0 - used.0
        );
    }
}

/// Warns if one time may not select one moment of the files and the databases.
pub(super) fn warn_if_ambiguous(past: &Stored) {
    if past.is_ambiguous() {
        eprintln!(
            "highwater: warning: the program's clock was wrong around that time, so the files and the databases may be of \
             different moments. `highwater db history` lists the versions of each, and --commit selects a database's"
        );
    }
}

/// Warns if the directory's last rollback was under way at this time. Earlier ones are not recorded.
pub(super) fn warn_if_mixed(record: &WriterRecord, at: Millis) {
    let Some((rollback, undo_ms)) = record.rollback.as_ref().and_then(|it| Some((it, it.undo_ms?))) else { return };
    let is_before_end = !rollback.finished || rollback.finished_ms.is_some_and(|end_ms| at.0 < end_ms);
    if undo_ms < at.0 && is_before_end {
        eprintln!(
            "highwater: warning: a rollback was under way at that time, so only a part of the directory may have gone \
             back. The last state before it is at {}",
            times::show(Some(Millis(undo_ms))).unwrap_or_default()
        );
    }
}

/// `member` is a database that existed before its upload began, or [`FILES`].
pub(super) fn warn_of_first_upload(member: &str) {
    let what = if member == FILES { "the other files" } else { member };
    eprintln!(
        "highwater: warning: the first upload of {what} has not finished. Keep the machine that has the directory, and \
         let `protect` run there"
    );
}

/// Lets a restore read the stream at `url` if its root is lost, and returns whether that was the case.
pub(super) fn read_without_root(url: &str, nodes: Option<&Nodes>) -> bool {
    let is_rootless = holder::of(url, nodes).read_without_root();
    if is_rootless {
        eprintln!(
            "highwater: warning: the object root of {url} is lost or corrupt, so its other objects are read without it. \
             Nothing shows whether the latest of them are there. To go on from a restored copy, protect it at a new URL"
        );
    }
    is_rootless
}

/// The listing follows the read of the record, so that a new member cannot pass for a lost one.
pub(super) fn unlisted_members(url: &str, record: &WriterRecord, nodes: Option<&Nodes>) -> Result<BTreeSet<String>> {
    if record.members.is_empty() {
        return Ok(BTreeSet::new());
    }
    Ok(&record.members - &list::below(url, nodes.cloned())?.members())
}

/// Hands a failed read of a database's latest state to its directory's writer, if damage was the cause.
pub(super) fn hand_over(url: &str, error: &impl Coded, nodes: Option<&Nodes>) {
    if error.kind() == Code::Damaged {
        report_damage(url, nodes);
    }
}

/// After a read that has succeeded. The older history that stood in for a damaged snapshot will expire.
pub(super) fn hand_over_avoided(url: &str, nodes: Option<&Nodes>) {
    if holder::of(url, nodes).has_met_damage() {
        eprintln!("highwater: warning: a snapshot of {url} is damaged, and older history was read instead");
        report_damage(url, nodes);
    }
}

fn report_damage(url: &str, nodes: Option<&Nodes>) {
    if let Some((directory, member)) = record::directory_of(url, &options(nodes)) {
        record::report_damaged_database(directory, &member, &options(nodes));
    }
}
