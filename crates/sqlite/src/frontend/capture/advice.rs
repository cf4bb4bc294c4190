//! What capture's messages recommend. Each command is complete, so that it can be pasted, and a test runs it.

use super::context::Context;
use crate::local::engine::StopCode;
use highwater_client::backend::{Buckets, buckets_for};
use std::fmt::Display;

/// One word of a shell's command line.
fn quoted(word: impl Display) -> String {
    let word = word.to_string();
    if word.chars().all(|letter| letter.is_alphanumeric() || "/._-:+@%=,".contains(letter)) {
        return word;
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Without it, a command would fail on an encrypted stream, or create a new one unencrypted.
fn key_flag(url: &str) -> String {
    let file = buckets_for(url).and_then(Buckets::key_file);
    file.map(|file| format!(" --key-file {}", quoted(file.display()))).unwrap_or_default()
}

fn start(context: &Context, flags: &str, url: &str) -> String {
    format!("`highwater db exec --capture {flags}{} {}{} -- true`", quoted(url), quoted(context.name()), key_flag(url))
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
    let arguments = String::from_iter(arguments.iter().map(|argument| format!(" {}", quoted(argument))));
    format!("`highwater db {command} {}{arguments}`", quoted(context.name()))
}

pub(super) fn rollback(url: &str, commit: u64) -> String {
    format!("`highwater db rollback {} --commit {commit}{}`", quoted(url), key_flag(url))
}

pub(super) fn leave_wal(context: &Context) -> String {
    format!("`sqlite3 {} 'PRAGMA journal_mode=DELETE'`", quoted(context.name()))
}

/// For a file and a stream of which either may be the wanted one.
pub(super) fn both_choices(context: &Context, url: &str) -> String {
    format!(
        "To use the stream's database, move the file away and start again. To use the file, which undoes whatever only \
         the stream has, run {}",
        adopt(context, url)
    )
}

/// For a mirror that its stream does not continue. With `History`, the server was restored from a backup.
pub(super) fn after_stop(context: &Context, url: &str, code: StopCode) -> String {
    let keep = match code {
        StopCode::History => {
            format!("{}, or {}, which downloads nothing", adopt(context, url), on_file(context, "rejoin", &[]))
        }
        StopCode::Recreated => adopt(context, url),
        _ => return "The next start continues from the stream, and keeps any commits that the stream lacks".to_owned(),
    };
    if context.is_source_empty() {
        return format!(
            "The file is missing. To restore it, run {}. That uses the server's database if it has one, and sets \
             capture's copy aside. Otherwise it uses that copy",
            adopt(context, url)
        );
    }
    format!(
        "The file may have commits that the server lacks. To continue from the file, run {keep}. To use only what the \
         server has, move the file and {} away and start again",
        context.folder.display()
    )
}
