//! `highwater db status`, `retention`, `snapshot` and `verify` for a URL, on a machine that need not have the files.

use super::described::Described;
use super::each::{self, Page};
use super::failure::failure;
use super::local::disk;
use super::subject::{Member, Subject};
use super::times::{Window, show_window};
use super::{connect_options, history, list, status};
use super::{files, whole};
use crate::exit::{self, Status};
use crate::manage::text;
use crate::output::{self, Progress};
use crate::scratch;
use anyhow::Result;
use highwater_client::{Nodes, Options};
use highwater_protect::ownership::record_at;
use highwater_sqlite::restore::{RestoreMode, RestoreProgress, Restored, restore_as};
use highwater_sqlite::{capture, rollback};
use serde_json::json;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// A temporary copy of a database.
pub(super) struct Download {
    pub file: PathBuf,
    restored: Restored,
    _folder: TempDir,
}

impl Download {
    pub fn new(url: &str, mode: RestoreMode, scratch: &Path, nodes: Option<&Nodes>) -> Result<Self> {
        let folder = tempfile::tempdir_in(scratch)?;
        let file = folder.path().join("copy.db");
        let mut progress = Progress::new("reading");
        let mut report = |at: RestoreProgress| progress.set(at.bytes, at.bytes_total);
        let restored = restore_as(&disk(), url, &file, mode, connect_options(nodes), &mut report)
            .inspect_err(|error| {
                // The disk cannot repair an earlier state.
                if !matches!(mode, RestoreMode::At(_)) {
                    whole::hand_over(url, error, nodes);
                }
            })
            .map_err(exit::of)?;
        Ok(Self { file, restored, _folder: folder })
    }

    /// Fences the stream's writer.
    fn as_writer(url: &str, scratch: &Path, nodes: Option<&Nodes>) -> Result<Self> {
        let copy = Self::new(url, RestoreMode::Bound, scratch, nodes)?;
        rollback::fence(disk(), &copy.file, Options::from_environment).map_err(exit::of)?;
        Ok(copy)
    }
}

pub(super) fn scratch_directory() -> Result<TempDir> {
    scratch::directory("highwater-db-", "the command can be repeated")
}

/// Nothing shows for certain that no program is running, so this always asks.
fn ask_to_fence(subject: &Subject) -> Result<()> {
    eprintln!(
        "Only the writer of {} can do this, so the command takes it over. That fences a running program, and sets its \
         unsent commits aside. To keep it running, give the command the path on its machine instead.",
        subject.url
    );
    subject.confirm("take it over")
}

pub(super) fn status(subject: &Subject, nodes: Option<&Nodes>, json: bool) -> Result<()> {
    let described = Described::of(subject, nodes)?;
    subject.check_whole(nodes)?;
    let options = capture::Options { nodes: nodes.cloned(), ..Default::default() };
    // The key may be limited to the database's own stream.
    let record = record_at(&subject.url, &options).ok().and_then(|stream| stream.read().ok()).unwrap_or_default();
    let database = |member: &Member, page: &mut Page| {
        let (database, contents) = described.get(member)?;
        let copy = database.copies.iter().find(|copy| copy.writer);
        let writer = copy.map(|copy| &copy.host).or(record.host.as_ref());
        if page.is_json {
            return page.set(&json!({
                "url": member.url, "writer": writer, "writer_lives": copy.map(|copy| copy.live),
                "deployment": record.deployment, "last": contents.last, "oldest": contents.oldest,
                "retention_ms": contents.retention_ms, "copies": database.copies,
            }));
        }
        let mut rows = vec![
            ("stream", member.url.clone()),
            ("writer", text(&writer)),
            ("deployment", text(&record.deployment)),
            ("last commit", text(&contents.last.as_ref().map(list::show_point))),
            ("restorable from", text(&contents.oldest.as_ref().map(list::show_point))),
            ("retention", show_window(contents.retention_ms)),
        ];
        rows.extend(database.copies.iter().map(|copy| ("copy", status::describe_copy(copy))));
        output::table(&rows)
    };
    each::run_with_files(subject, json, &database, Some(&|page| files::status(&subject.url, nodes, page)))
}

pub(super) fn refuse_check() -> anyhow::Error {
    let text = "--check needs the path on the writer's machine, because only that knows of unsent commits";
    exit::with(Status::Wrong, text)
}

pub(super) fn retention(
    subject: &Subject,
    window: Option<Window>,
    yes: bool,
    nodes: Option<&Nodes>,
    json: bool,
) -> Result<()> {
    let described = Described::of(subject, nodes)?;
    let change = |current| window.filter(|window| window.0 != current);
    // With a database, the files follow its window at the next start.
    if subject.has_files && subject.members.is_empty() {
        let stored = files::open(&subject.url, nodes)?;
        let mut window = change(stored.contents().retention_ms);
        // Scripts may rely on this form succeeding without `--yes`.
        if window.is_some()
            && !yes
            && let Err(refusal) = ask_to_fence(subject)
        {
            eprintln!("highwater: warning: the retention is unchanged: {refusal:#}");
            window = None;
        }
        let set = |window| stored.take_over().and_then(|takeover| takeover.set_retention(window)).map_err(failure);
        return files::retention(&stored, window, set, json);
    }
    let mut readable = subject.members.iter().filter_map(|member| described.get(member).ok());
    if !yes && readable.any(|(_, contents)| change(contents.retention_ms).is_some()) {
        ask_to_fence(subject)?;
    }
    let scratch = scratch_directory()?;
    each::run(subject, json, &|member, page| {
        let mut retention_ms = described.get(member)?.1.retention_ms;
        if let Some(window) = change(retention_ms) {
            let copy = Download::as_writer(&member.url, scratch.path(), nodes)?;
            history::set_retention(&copy.file, window, connect_options(nodes))?;
            retention_ms = window.0;
        }
        if page.is_json {
            return page.set(&json!({ "url": member.url, "retention_ms": retention_ms }));
        }
        output::table(&[("retention", show_window(retention_ms))])
    })
}

pub(super) fn snapshot(subject: &Subject, yes: bool, nodes: Option<&Nodes>, json: bool) -> Result<()> {
    if !yes {
        ask_to_fence(subject)?;
    }
    let scratch = scratch_directory()?;
    each::run(subject, json, &|member, page| {
        let copy = Download::as_writer(&member.url, scratch.path(), nodes)?;
        history::snapshot(&copy.file, connect_options(nodes), page)
    })
}

/// A restore verifies every checksum.
pub(super) fn verify(subject: &Subject, nodes: Option<&Nodes>, json: bool) -> Result<()> {
    let scratch = scratch_directory()?;
    if subject.is_directory {
        whole::warn_of_unusable_starts(&subject.url, nodes);
    }
    let database = |member: &Member, page: &mut Page| {
        let Restored { lsn, pages, .. } =
            Download::new(&member.url, RestoreMode::Detached, scratch.path(), nodes)?.restored;
        whole::hand_over_avoided(&member.url, nodes);
        if page.is_json {
            return page.set(&json!({ "url": member.url, "commit": lsn, "pages": pages }));
        }
        println!("commit {lsn} can be restored: {pages} pages, and every checksum matches");
        Ok(())
    };
    each::run_with_files(subject, json, &database, Some(&|page| files::verify(subject, &subject.url, nodes, page)))
}
