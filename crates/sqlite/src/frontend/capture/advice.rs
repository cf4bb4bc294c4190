//! What capture's messages recommend. Each command is complete, so that it can be pasted, and a test runs it.
//!
//! The choice that loses nothing comes first, and any other says what it replaces.

use super::context::Context;
use crate::local::bind::bound_to;
use crate::local::engine::StopCode;
use highwater_client::backend::Remote;
use std::fmt::Display;

/// One word of a shell's command line.
#[must_use]
pub fn quoted(word: impl Display) -> String {
    let word = word.to_string();
    if word.chars().all(|letter| letter.is_alphanumeric() || "/._-:+@%=,".contains(letter)) {
        return word;
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// ` --key-file FILE`, if `url` needs it. Without it, a command would fail on an encrypted stream, or create a new one
/// unencrypted.
#[must_use]
pub fn key_flag(url: &str) -> String {
    let file = Remote::of(url).key_file();
    file.map(|file| format!(" --key-file {}", quoted(file.display()))).unwrap_or_default()
}

fn start(context: &Context, flags: &str, url: &str) -> String {
    let deployment = context.setup.as_ref().and_then(|setup| setup.deployment.as_ref());
    let deployment = deployment.map(|name| format!(" --deployment {}", quoted(name))).unwrap_or_default();
    let (file, key) = (quoted(context.name()), key_flag(url));
    format!("`highwater db exec --capture {flags}{} {file}{key}{deployment} -- true`", quoted(url))
}

/// The command that runs a start, and nothing else.
pub(super) fn plain_start(context: &Context, url: &str) -> String {
    start(context, "", url)
}

/// The command that makes the file the stream's next commit.
pub(super) fn adopt(context: &Context, url: &str) -> String {
    start(context, "--adopt ", url)
}

/// A `db` command on the file, with further arguments.
pub(super) fn on_file(context: &Context, command: &str, arguments: &[&str]) -> String {
    let bound = bound_to(&*context.disk, &context.mirror.database).ok().flatten();
    let key = bound.map(|binding| key_flag(&binding.url)).unwrap_or_default();
    let arguments = String::from_iter(arguments.iter().map(|argument| format!(" {}", quoted(argument))));
    format!("`highwater db {command} {}{arguments}{key}`", quoted(context.name()))
}

pub(super) fn rollback(url: &str, commit: u64) -> String {
    format!("`highwater db rollback {} --commit {commit}{}`", quoted(url), key_flag(url))
}

pub(super) fn restore(url: &str, commit: u64) -> String {
    format!("`highwater db restore {} earlier.db --commit {commit}{}`", quoted(url), key_flag(url))
}

pub(super) fn leave_wal(context: &Context) -> String {
    format!("`sqlite3 {} 'PRAGMA journal_mode=DELETE'`", quoted(context.name()))
}

/// For a file and a stream of which either may be the wanted one.
pub(super) fn both_choices(context: &Context, url: &str) -> String {
    format!(
        "To use the stream's database, move the file away, with any -wal, and start again. To replace the stream's \
         database with the file, which undoes whatever only the stream has, run {}",
        adopt(context, url)
    )
}

/// What has stopped a mirror, if its stream is the cause. The engine's own text has advice for the extension.
#[must_use]
pub fn describe_stop(code: StopCode) -> Option<&'static str> {
    match code {
        StopCode::Fenced | StopCode::Expired => Some("another machine has taken its stream over"),
        StopCode::History => Some("its server was restored from a backup"),
        StopCode::Recreated => Some("its stream was deleted or recreated, or has gone back to older data"),
        StopCode::ForeignWrite => Some("another program has written to its stream or to capture's private copy"),
        StopCode::LogFailed | StopCode::Closed => None,
    }
}

/// For a mirror that its stream does not continue, when that stream is known to hold no database. Moving the file away
/// would then start the application on nothing.
pub(super) fn for_empty_stream(context: &Context, url: &str) -> String {
    let what = if context.is_source_empty() {
        "restore the file from capture's copy and upload it"
    } else {
        "upload the file"
    };
    let adopt = adopt(context, url);
    if context.setup.as_ref().is_some_and(|setup| setup.is_outdated) {
        return format!(
            "There is no database at {url}, and this directory is older than the stored one. Start once with --adopt on \
             the machine that wrote last. Only if that is gone, run {adopt} to {what}, which LACKS the later commits"
        );
    }
    let in_directory = |_| {
        format!(
            ". If another machine has run since, do that there instead. If you have deleted the database on purpose, move \
             the file and {} out of the directory",
            context.folder.display()
        )
    };
    let elsewhere = context.root().map(in_directory).unwrap_or_default();
    format!(
        "There is no database at {url}, so check that URL and any mount. If they are right, run {adopt} to {what}, which \
         replaces nothing{elsewhere}"
    )
}

/// For a mirror that its stream does not continue. With `History`, the server was restored from a backup.
pub(super) fn after_stop(context: &Context, url: &str, code: StopCode) -> String {
    if !matches!(code, StopCode::History | StopCode::Recreated) {
        return "The next start continues from the stream, and keeps any commits that the stream lacks".to_owned();
    }
    let (adopt, folder) = (adopt(context, url), context.folder.display());
    if context.is_source_empty() {
        return format!(
            "The file is missing. To restore it, run {adopt}. That uses the stream's database if it has one, and sets \
             capture's copy aside. Otherwise it uses that copy"
        );
    }
    // The stored files may belong to commits that the stream has lost.
    if context.setup.as_ref().is_some_and(|setup| setup.wrote_last) && code == StopCode::Recreated {
        return "This directory wrote last, so it may have rows that the stored one has lost. To keep them, start \
                `protect` once with --adopt, which also deletes there whatever is missing here. To use the stored \
                directory without them, move this one away and start again"
            .to_owned();
    }
    // A command on this database alone would keep its rows, and the next start would set their files aside.
    if context.setup.as_ref().is_some_and(|setup| setup.file_guard.is_some()) {
        return "To use the stored directory, move this one away and start again. Keep it, because it may have later rows \
                and files. To make it the stored one instead, start `protect` once with --adopt, which DELETES there \
                whatever is missing here"
            .to_owned();
    }
    if code == StopCode::History {
        return format!(
            "The file may have commits that the backup lacks. To keep them, run {}, which refuses if another machine \
             has written since. To use only the backup, move the file, any -wal and {folder} away and start again. To \
             replace whatever the stream has with the file, run {adopt}",
            on_file(context, "rejoin", &[])
        );
    }
    format!(
        "To use the database at {url}, move the file, any -wal and {folder} away and start again. Keep them, because \
         they may have commits that it lacks. To replace that database with the file, which undoes whatever only it \
         has, run {adopt}"
    )
}
