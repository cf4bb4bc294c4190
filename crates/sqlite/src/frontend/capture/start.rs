//! Prepares a database before its application runs: catches the mirror up, claims the stream, and makes the source and
//! the mirror equal.

use super::context::{Context, Result};
use super::image::Image;
use super::mirror::{self, Mirror};
use super::offline::move_from_extension;
use super::reconcile;
use super::source::Source;
use super::state::State;
use crate::local::bind::{self, BindOptions, BoundStream};
use crate::local::engine::open::remove_if_exists;
use crate::local::outbox::detect::may_have_outbox;
use crate::remote::handover::standby::Standby;
use crate::remote::handover::{self, PrepareOptions, Prepared};
use crate::remote::replicator::connect::Remote;
use crate::remote::replicator::{StreamError, bind_with};
use crate::sys::permissions;
use highwater_disk::OpenMode;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a database with a mirror waits for the server before it starts anyway.
const SERVER_TIMEOUT: Duration = Duration::from_secs(10);
const RACE_PAUSE: Duration = Duration::from_millis(20);
const UPLOAD_PAUSE: Duration = Duration::from_millis(500);
/// The first claim fences a running owner, and the second follows its last commits.
const CLAIMS_MIN: u32 = 3;

/// `None` if there is no database yet. The application creates it, because some skip their setup if the file exists.
pub(super) fn prepare(context: &mut Context, url: &str) -> Result<Option<(Mirror, Image)>> {
    move_from_extension(context, url)?;
    if context.has_mirror()? {
        record_base(context, mirror::recover(context, &context.mirror)?.checkpoint.checksum)?;
        return take_over(context, url).map(Some);
    }
    if let Some(stream) = written_stream(context, url)? {
        match restore(context, url) {
            // The machine that created the database was lost before it had sent all of it.
            Err(error) if error.code() == "empty" && written_stream(context, url)?.as_ref() == Some(&stream) => {
                context.abandoned = Some(stream);
            }
            restored => return restored.map(Some),
        }
    }
    let Some(source) = Source::open(context, context.options.timeout)? else { return Ok(None) };
    create_mirror(context, url, &Arc::new(source))?;
    record_base(context, mirror::recover(context, &context.mirror)?.checkpoint.checksum)?;
    take_over(context, url).map(Some)
}

/// Must precede catching up. An interrupted start's value stays, because the source is still where it was then.
fn record_base(context: &Context, checksum: u64) -> Result<()> {
    State::update(context, |state| state.base_checksum = state.base_checksum.or(Some(checksum)))
}

fn restore(context: &Context, url: &str) -> Result<(Mirror, Image)> {
    remove_if_exists(&*context.disk, &context.mirror.database)?;
    // No database has this checksum: nothing shows that a source continues the restored mirror.
    record_base(context, 0)?;
    let result = take_over(context, url);
    let is_refused = result.as_ref().is_err_and(|error| matches!(error.code(), "not_empty" | "page_size"));
    if is_refused && !context.mirror.lost().exists() {
        // The next attempt may name another stream.
        fs::remove_dir_all(&context.folder)?;
    }
    result
}

/// `None` if the stream is missing or empty.
fn written_stream(context: &Context, url: &str) -> Result<Option<BoundStream>> {
    let remote = Remote::new(url, context.client())?.until(Instant::now().checked_add(context.options.timeout));
    let Some(found) = remote.find()? else { return Ok(None) };
    Ok(remote.holds_database(&found.head)?.then(|| remote.bound(&found, found.head.next)))
}

/// Binds a copy of the source to an empty stream.
pub(super) fn create_mirror(context: &Context, url: &str, source: &Arc<Source>) -> Result<()> {
    let Context { disk, mirror: layout, .. } = context;
    State::following(context, Some(source.identities[0])).save(context)?;
    remove_if_exists(&**disk, &layout.database)?;
    permissions::inherit(&fs::File::create_new(&layout.database)?, &context.source.database.metadata()?)?;
    let image = Image::take(source)?;
    image.sync()?;
    image.copy_to(context, &*disk.open(&layout.database, OpenMode::Write)?)?;
    // Checkpoints must not wait for the server.
    drop(image);
    let page_bytes = u64::from(source.page_size);
    let mut progress = |done, total| context.progress("logging", done * page_bytes, total * page_bytes);
    if let Some(stream) = &context.abandoned {
        bind::bind(disk, &layout.database, BindOptions::default(), stream, &mut progress)?;
    }
    match bind_with(disk, &layout.database, url, BindOptions::default(), context.client(), &mut progress) {
        Err(StreamError::NotEmpty { .. }) => {
            Err(context.error("fenced", "is not replicated: another machine created the database first"))
        }
        bound => Ok(bound.map(drop)?),
    }
}

fn take_over(context: &Context, url: &str) -> Result<(Mirror, Image)> {
    let started = Instant::now();
    let mut claims = 0;
    loop {
        let is_reachable = catch_up(context, url)?;
        let mirror = Mirror::open(context)?;
        let meta = mirror.engine.meta().clone();
        // Before the claim, so that a start that is refused fences no other machine.
        let plan = reconcile::plan(context, &meta)?;
        if claim(context, &mirror, is_reachable) {
            if may_have_outbox(&*mirror.engine.database(), meta.binding.page_size).unwrap_or(false) {
                context.notice("outbox: its jobs stay in their table, because only the extension sends them");
            }
            let image = reconcile::apply(context, &mirror, plan)?;
            return Ok((mirror, image));
        }
        if !handover::needs_restart(&*context.disk, &context.mirror.database) {
            mirror.require_running(context)?;
        }
        claims += 1;
        if claims >= CLAIMS_MIN && started.elapsed() >= context.options.timeout {
            return Err(context.error("busy", "cannot take its stream over from another machine; stop that one first"));
        }
        std::thread::sleep(RACE_PAUSE);
    }
}

/// Restores the mirror or catches it up. Returns whether the stream could be read.
fn catch_up(context: &Context, url: &str) -> Result<bool> {
    let options = PrepareOptions { timeout: context.options.timeout.min(SERVER_TIMEOUT), ..PrepareOptions::default() };
    let started = Instant::now();
    loop {
        let path = &context.mirror.database;
        let prepared = handover::prepare_with(&context.disk, path, url, options, &|| context.client(), &mut |at| {
            context.progress("restoring", at.bytes, at.bytes_total);
        });
        match prepared {
            // Another machine has claimed a new stream, and is sending the database.
            Err(StreamError::Empty { .. }) if started.elapsed() < options.timeout => std::thread::sleep(UPLOAD_PAUSE),
            Err(error) => return Err(error.into()),
            Ok(Prepared::Unchecked(why)) => {
                context.notice(format!("starting, although it may be behind its stream: {why}"));
                return Ok(false);
            }
            Ok(Prepared::Replaced) => {
                return Err(context.error("recreated", format!("cannot be captured: {}", handover::REPLACED)));
            }
            Ok(Prepared::CaughtUp(handover::CaughtUp { set_aside: Some(set_aside), .. })) => {
                context.notice(set_aside);
                return Ok(true);
            }
            Ok(_) => return Ok(true),
        }
    }
}

/// Returns `false` if the mirror has to catch up again. Without a server, the replicator claims later; if another
/// machine has written by then, that fences this one.
fn claim(context: &Context, mirror: &Mirror, is_reachable: bool) -> bool {
    let engine = &mirror.engine;
    let standby = Standby::new(engine.clone(), Box::new(highwater_client::Options::from_environment));
    if is_reachable && engine.is_standby() && standby.take_over().is_err() {
        return false;
    }
    engine.leave_standby();
    mirror.replication.push();
    let deadline = Instant::now() + context.options.timeout.min(SERVER_TIMEOUT);
    while is_reachable
        && Instant::now() < deadline
        && mirror.replication.wait_until(RACE_PAUSE, |_| mirror.is_claimed()) == Ok(false)
    {
        // The replicator drops the request if it finds that the stream already has the pending commits.
        mirror.replication.push();
    }
    engine.stop_reason().is_none()
}
