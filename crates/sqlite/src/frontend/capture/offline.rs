//! What other commands do with a captured database, and moving it to and from the extension.
//!
//! A move renames the `-highwater` directory between the source and the mirror while the two are equal. That is atomic,
//! and keeps unsent commits.

use super::advice;
use super::context::{Context, Options, Result};
use super::mirror::image::Image;
use super::mirror::stage::Stage;
use super::mirror::state::State;
use super::mirror::{self, Mirror};
use super::platform::os::{Identity, LockFile};
use super::recovery;
use super::start::copying;
use super::start::install::{self, Replacement};
use super::start::reconcile::{self, Plan};
use super::unused_binding;
use crate::formats::first_page::has_other_page_size;
use crate::formats::journal_format::{JOURNAL_MODE, WRITE_AHEAD_LOG};
use crate::formats::layout::captured_by;
use crate::formats::reserved::protects_header;
use crate::local::bind::{BindError, bound_to};
use crate::local::engine::file_locks::{lock_attach, lock_database, lock_process};
use crate::local::engine::open::{open_meta, remove_if_exists};
use crate::local::engine::{Layout, OpenError, Role};
use crate::remote::replicator::StreamError;
use highwater_client::StreamUrl;
use highwater_client::code::Code;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A running capture writes commits to the mirror's file at its second maintenance after them.
const MIRROR_LAG: Duration = Duration::from_secs(3);
const FLUSH_POLL: Duration = Duration::from_millis(20);

/// The mirror of `file`, if that is a captured database.
#[must_use]
pub fn mirror_of(file: &Path) -> Option<PathBuf> {
    let context = Context::new(file, Options::default());
    // One that cannot be examined counts, so that its error is shown.
    let is_captured = !context.source.meta.exists() && context.folder.is_dir() && context.has_mirror().unwrap_or(true);
    is_captured.then(|| context.mirror.database.clone())
}

/// Whether `file` has a mirror of which the stream has no commit yet.
#[must_use]
pub fn awaits_first_upload(file: &Path) -> bool {
    let context = Context::new(file, Options::default());
    open_meta(&*context.disk, &context.mirror).is_ok_and(|(_, meta)| meta.acknowledged_lsn == 0)
}

/// The captured database whose mirror has this path.
#[must_use]
pub fn source_of(mirror: &Path) -> Option<PathBuf> {
    captured_by(mirror).map(Path::to_owned)
}

/// What to say instead of the extension's advice, if `mirror` is one and its stream does not continue it.
#[must_use]
pub fn explain_stop(mirror: &Path) -> Option<String> {
    let context = Context::new(captured_by(mirror)?, Options::default());
    let url = bound_to(&*context.disk, mirror).ok()??.url;
    let start = advice::plain_start(&context, &url);
    Some(format!(
        "the stream no longer continues {}. Run {start}, which repairs that or names the choices",
        context.name()
    ))
}

/// Logs what has changed in a captured database since capture ended. If capture is running, waits until it has done that.
/// # Errors
/// `stale_file` if the file does not continue its mirror.
pub fn log_changes(file: &Path, options: Options) -> Result<()> {
    let context = Context::new(file, options);
    if context.is_source_empty() || flush(&context)? {
        return Ok(());
    }
    let _lock = context.lock()?;
    // Another command may be using the mirror, and has then recovered it.
    drop(mirror::recover(&context));
    let mirror = Mirror::open(&context)?;
    mirror.replication.stop();
    let meta = mirror.engine.meta().clone();
    match reconcile::plan_offline(&context, &meta)? {
        Plan::Replace(Replacement { keep: None, .. }) => {}
        Plan::Replace(_) => {
            let text = format!(
                "does not continue its stream. {} sets it aside and restores the database; {} replaces that database with the file",
                advice::plain_start(&context, &meta.binding.url),
                advice::on_file(&context, "adopt", &["--force"])
            );
            return Err(context.error(Code::StaleFile, text));
        }
        plan => recovery::close(&context, &reconcile::apply(&context, &mirror, plan)?.source)?,
    }
    Ok(())
}

/// Returns `false` if capture is not running.
fn flush(context: &Context) -> Result<bool> {
    let started = Instant::now();
    let mut is_requested = false;
    while context.is_running() {
        // An earlier request may be answered without the latest commits.
        if !context.flush_request().exists() {
            if is_requested {
                return Ok(true);
            }
            fs::File::create(context.flush_request())?;
            is_requested = true;
        }
        if started.elapsed() >= context.options.timeout {
            return Err(context.error(Code::Busy, "has commits that are not captured yet; see `highwater db status`"));
        }
        std::thread::sleep(FLUSH_POLL);
    }
    Ok(false)
}

/// Gives the source the WAL mode that the extension needs. Returns `false` if it is open, or has a commit after `image`.
fn close_for_extension(context: &Context, image: &Image) -> Result<bool> {
    if context.has_rollback_journal() && protects_header(&*image.source.database)? {
        let text = "has page checksums or encryption, which a switch to WAL mode from outside would break; nothing was \
                    changed. Run PRAGMA journal_mode=WAL in the program itself, and start again";
        return Err(context.error(Code::JournalMode, text));
    }
    // An idle connection in rollback mode holds no lock.
    if context.has_rollback_journal() && image.source.database.has_writer() {
        return Ok(false);
    }
    recovery::recover_and_edit(context, &image.source, |file| file.write_at(&WRITE_AHEAD_LOG, JOURNAL_MODE))
}

/// The pages in which a captured database differs from its mirror's file.
/// # Errors
/// `busy` if a running capture has not written every commit to that file yet.
pub fn differing_pages(file: &Path, options: Options) -> Result<Vec<u32>> {
    let context = Context::new(file, options);
    let missing = || context.error(Code::DatabaseMissing, "is missing or empty");
    let base = mirror::closed_base(&context, &open_meta(&*context.disk, &context.mirror)?.1)?;
    let source = context.open_source()?.ok_or_else(missing)?;
    let image = Image::take(&source, Stage::new(&context, base))?.ok_or_else(missing)?;
    if image.page_size != image.base.page_size {
        return Ok(vec![1]);
    }
    let difference = image.difference()?;
    let modified = file.metadata().and_then(|file| file.modified());
    let is_just_written = modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age < MIRROR_LAG));
    let may_be_unlogged = difference.overwritten.is_empty() || is_just_written;
    if !difference.pages.is_empty() && may_be_unlogged && context.is_running() {
        return Err(context.error(Code::Busy, "is being written; try again when it has been idle for two seconds"));
    }
    Ok(difference.pages)
}

/// Whether any process is known to have the file open.
#[must_use]
pub fn is_open(file: &Path) -> bool {
    LockFile::open_to_read(&Layout::of(file).database).is_ok_and(|file| file.is_open_elsewhere())
}

fn require_url(context: &Context, layout: &Layout, url: &str) -> Result<()> {
    let url = StreamUrl::parse(url).map_err(StreamError::from)?;
    match bound_to(&*context.disk, &layout.database)? {
        Some(binding) if binding.url != url.as_str() => {
            Err(BindError::Elsewhere { path: context.name().to_string(), url: binding.url }.into())
        }
        _ => Ok(()),
    }
}

fn move_binding(context: &Context, from: &Layout, to: &Layout) -> Result<()> {
    // An interrupted bind or restore leaves a folder without `meta`.
    if to.folder.exists() && !to.meta.exists() && !to.lost().exists() {
        fs::remove_dir_all(&to.folder)?;
    }
    remove_if_exists(&*context.disk, &from.status)?;
    context.disk.rename(&from.folder, &to.folder).map_err(BindError::io(to))?;
    context.disk.sync_directory(&to.parent())?;
    Ok(context.disk.sync_directory(&from.parent())?)
}

/// Makes a bound database a captured one. The caller holds the capture lock.
pub(super) fn move_from_extension(context: &Context, url: &str) -> Result<()> {
    let Context { disk, source, mirror, .. } = context;
    // A copy of its own stream keeps its binding, which shows the commit that it holds.
    if unused_binding::url(context).is_some() && (require_url(context, source, url).is_err() || context.has_mirror()?) {
        unused_binding::remove(context)?;
    }
    if !disk.exists(&source.meta)? {
        return Ok(());
    }
    require_url(context, source, url)?;
    if context.has_mirror()? {
        let folder = context.folder.display();
        return Err(
            context.error(Code::Exists, format!("is bound, but {folder} belongs to an earlier file; move that away"))
        );
    }
    if Role::read(&**disk, source)? == Role::Replica {
        return Err(context.error(Code::Replica, "is a replica, and capturing it would take its stream over"));
    }
    let _attach_lock = lock_attach(&**disk, source)?;
    if context.options.adopt {
        crate::remote::repair::adopt(disk, &source.database, false, &mut |_, _| ())?;
    }
    mirror::recover_bound(context, source, &mut |_, _| Ok(()))?;
    let _locks = (lock_process(&**disk, source)?, lock_database(&**disk, source)?);
    copying::copy(context, &source.database, &mirror.database)?;
    State::following(context, Identity::at(&source.database)).save(context)?;
    // A mirror must never become a standby while the application runs.
    remove_if_exists(&**disk, &source.role())?;
    move_binding(context, source, mirror)?;
    context.notice("moved from the extension to capture");
    Ok(())
}

/// Makes a captured database one for the extension, with every commit that it has. Any other file is left alone.
/// # Errors
/// The database is being captured, is open, or belongs to another stream.
pub fn move_to_extension(file: &Path, url: &str, options: Options) -> Result<()> {
    if mirror_of(file).is_none() {
        return Ok(());
    }
    let context = &Context::new(file, options);
    let lock = context.lock();
    // Of the workers that start together, one moves it.
    if mirror_of(file).is_none() {
        return Ok(());
    }
    let _lock = lock?;
    require_url(context, &context.mirror, url)?;
    let meta = mirror::recover(context)?;
    if has_other_page_size(&*mirror::closed_base(context, &meta)?.file, meta.binding.page_size)? {
        return Err(context.error(Code::PageSize, "has another page size than its stream; bind a copy to a new URL"));
    }
    let is_closed = match reconcile::plan_offline(context, &meta)? {
        Plan::Replace(replacement) => install::replace_source(context, &meta, &replacement).map(|_| true)?,
        Plan::Continue(image, difference) if difference.pages.is_empty() => close_for_extension(context, &image)?,
        plan => {
            let mirror = Mirror::open(context)?;
            mirror.replication.stop();
            close_for_extension(context, &reconcile::apply(context, &mirror, plan)?)?
        }
    };
    if !is_closed {
        return Err(OpenError::InUse { path: context.name().to_string() }.into());
    }
    mirror::recover(context)?;
    move_binding(context, &context.mirror, &context.source)?;
    // What stays after a failure has no binding, and is ignored.
    drop(super::folder::remove(context));
    context.notice("moved from capture to the extension");
    Ok(())
}
