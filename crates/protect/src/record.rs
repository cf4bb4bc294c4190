//! What a directory's record says of the whole: its members, an unfinished operation, and damage that was found.
//!
//! The record adds warnings and repairs. Data is restored without it.

use crate::error::{Error, Result};
use crate::names::{file_name, stream_url};
use crate::ownership::{record_at, urls_above};
use highwater_client::code::{Code, Coded as _};
use highwater_sqlite::capture::{
    CatalogStream, Condition, DirectoryStream, Findings, Options, WriterRecord, key_flag, quoted,
};
use percent_encoding::percent_decode_str;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// The member that stands for the catalog of the other files.
pub const FILES: &str = "";
/// Stands for the old URL of a move while a server's backup is restored to a new one.
pub const FROM_BACKUP: &str = "a backup";

/// The record at `url`. It is empty if it is damaged, or the key may not read it.
/// # Errors
/// The server or the bucket is unavailable.
pub fn read(url: &str, options: &Options) -> std::result::Result<WriterRecord, Error> {
    let read = record_at(url, options).and_then(|stream| Ok(stream.read()?));
    read.or_else(|error| if error.is_outage() { Err(error) } else { Ok(WriterRecord::default()) })
}

/// Says so if `record` is empty only because of damage.
pub fn warn_if_damaged(url: &str, record: &WriterRecord, options: &Options) {
    if *record != WriterRecord::default() {
        return;
    }
    let is_damaged = record_at(url, options).and_then(|stream| Ok(stream.is_damaged()?));
    if is_damaged.unwrap_or_else(|error| error.kind() == Code::Rejected) {
        log!(
            "warning: the record of {url} is damaged, so nothing shows a lost database, or an interrupted rollback or move. \
             Repeat any such command. `protect` writes a new record, and needs no flag for that"
        );
    }
}

/// Says that a member is lost, and what can be done.
#[must_use]
pub fn describe_loss(url: &str, member: &str) -> String {
    let (loss, flag) = (describe_unrecorded_loss(url, member), key_flag(url));
    format!("{loss}. `highwater db dismiss {}{flag}` ends this report", quoted(url))
}

/// The same for a loss that the URL's record does not have, and that therefore cannot be dismissed.
pub(crate) fn describe_unrecorded_loss(url: &str, member: &str) -> String {
    let what = if member == FILES { "its other files" } else { member };
    // The program there may have created the database again, and a copy over an open database corrupts both.
    let merge = if member == FILES {
        "copy only the missing files into its directory"
    } else {
        "copy that database into its directory if the path is free, and otherwise insert its rows with SQL. Never copy \
         over a database that a program has open"
    };
    format!(
        "{url} has lost all of {what}, as after an expiry rule or a deletion. Undo that deletion at the provider (an older \
         copy would not match the rest), or start once with --adopt on the machine that wrote last. If another machine \
         has written since, that would undo its writes, so instead {merge}"
    )
}

/// Why the directory as a whole is not protected.
pub(crate) fn condition(url: &str, record: &WriterRecord) -> Option<Condition> {
    unfinished_rollback(url, record).or_else(|| loss(url, record))
}

pub(crate) fn loss(url: &str, record: &WriterRecord) -> Option<Condition> {
    record.lost.first().map(|member| Condition::coded(Code::DatabaseMissing, describe_loss(url, member)))
}

/// Why the stored directory is a mix of two states, if it is.
#[must_use]
pub fn unfinished_rollback(url: &str, record: &WriterRecord) -> Option<Condition> {
    let rollback = record.rollback.as_ref().filter(|rollback| !rollback.finished)?;
    let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(rollback.at_ms));
    let target = format!("{}{}", quoted(url), key_flag(url));
    let (what, remedy) = if rollback.is_adoption {
        ("a start with --adopt has not been stored whole, so only a part of the directory may be adopted", "undo")
    } else {
        ("a rollback was interrupted, so only a part of the directory may have gone back", "finish")
    };
    let text = format!(
        "{what}. To keep it as it is, run `highwater db dismiss {target}`. To {remedy} it, which also undoes any later \
         write, run `highwater db rollback {target} --at {time}`"
    );
    Some(Condition::coded(Code::RollbackUnfinished, text))
}

/// Why the copies at `url` may be outdated, if they may.
#[must_use]
pub fn unfinished_move(url: &str, record: &WriterRecord) -> Option<String> {
    let from = record.moving_from.as_ref()?;
    if from == FROM_BACKUP {
        return Some(format!(
            "the restore of a backup to {url} has not finished, so data may be missing here. Repeat the interrupted \
             `highwater restore` with another name for --into"
        ));
    }
    Some(format!(
        "the move from {from} to {url} has not finished, so data may be missing here. Repeat the interrupted \
         `highwater db move`, or go on with the old URL if that is still open"
    ))
}

/// Has the writer of the directory at `url` repair the database with this path, and says what follows.
pub fn report_damaged_database(url: &str, member: &str, options: &Options) {
    report_damage(url, options, |findings| _ = findings.databases.insert(member.to_owned()));
}

/// Hands damage to the writer of the directory at `url`, and says what follows.
pub(crate) fn report_damage(url: &str, options: &Options, add: impl Fn(&mut Findings)) {
    let is_recorded = record_damage(url, options, add);
    if is_recorded {
        log!("the machine that wrote last repairs this from its disk, within about a minute or at its next start");
    } else {
        log!("to repair this, give `db verify` the directory's path on the machine that wrote last");
    }
}

/// Like [`report_damage`], without a message. Returns whether the record has it.
pub(crate) fn record_damage(url: &str, options: &Options, add: impl Fn(&mut Findings)) -> bool {
    let once = Options { timeout: Duration::ZERO, ..options.clone() };
    let edit = |record: &mut WriterRecord| add(record.damage.get_or_insert_default());
    record_at(url, &once).is_ok_and(|stream| stream.update(edit).is_ok())
}

/// The URL of the directory that has the database at `url` as a member, and its path there.
#[must_use]
pub fn directory_of<'a>(url: &'a str, options: &Options) -> Option<(&'a str, String)> {
    urls_above(url).find_map(|above| {
        let WriterRecord { members, directory, .. } = read(above, options).ok()?;
        let name = file_name(&percent_decode_str(url[above.len()..].trim_matches('/')).decode_utf8().ok()?);
        // A run may have ended before it had recorded a new member.
        (directory.is_some() || members.contains(&name)).then_some((above, name))
    })
}

/// Whether a directory was protected at `url`, for a caller that cannot read the stream at that URL itself.
#[must_use]
pub fn shows_directory(url: &str, options: &Options) -> bool {
    // Only a directory has a stream of its starts, which may have lost its root too.
    let has_starts = || {
        let head = CatalogStream::new(&format!("{url}{}", DirectoryStream::SUFFIX), options).and_then(|it| it.head());
        head.map_or_else(|error| error.kind() == Code::Rejected, |head| head.is_some())
    };
    read(url, options).is_ok_and(|record| record.directory.is_some() || record.members.contains(FILES)) || has_starts()
}

/// Whether the stream at `url` rejects every request, as it does without its root.
pub(crate) fn is_without_root(url: &str, options: &Options) -> bool {
    CatalogStream::new(url, options).and_then(|it| it.head()).is_err_and(|error| error.kind() == Code::Rejected)
}

/// Records that the database at `url` is uploaded again, if a directory has had it as a member.
pub(crate) fn note_lost_history(url: &str, options: &Options) -> Result<()> {
    let Some((directory, member)) = directory_of(url, options) else { return Ok(()) };
    record_at(directory, options)?.update(|record| {
        if record.members.contains(&member) || record.lost.contains(&member) {
            record.lost_history.insert(member.clone());
        }
    })?;
    Ok(())
}

/// The nearest directory above `url` that has stored files, and the rest of `url` as a path in it.
#[must_use]
pub fn files_above<'a>(url: &'a str, options: &Options) -> Option<(&'a str, &'a str)> {
    let has_files = |above: &&str| {
        CatalogStream::new(above, options).and_then(|it| it.is_catalog()).is_ok_and(|it| it == Some(true))
    };
    let above = urls_above(url).filter(has_files).max_by_key(|above| above.len())?;
    Some((above, url[above.len()..].trim_matches('/')))
}

/// Records that the databases at and below `url` were deleted on purpose.
/// # Errors
/// A record may not have been changed.
pub fn remove_members(url: &str, options: &Options) -> Result<()> {
    for above in urls_above(url) {
        let stays = |member: &String| !Path::new(&stream_url(above, member)).starts_with(url);
        if !read(above, options)?.members.iter().all(stays) {
            record_at(above, options)?.update(|record| {
                record.members.retain(stays);
                record.lost.retain(stays);
                record.lost_history.retain(stays);
            })?;
        }
    }
    Ok(())
}
