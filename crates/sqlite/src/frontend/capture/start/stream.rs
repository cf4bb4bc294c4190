//! A start's requests to the stream: catching the mirror up, and claiming.

use super::download::restore_mirror;
use crate::formats::batch::HEADER_BYTES;
use crate::formats::meta::Meta;
use crate::frontend::capture::context::{CaptureError, Context, Options, Result};
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::mirror::divergence::{has_diverged, has_next_batch};
use crate::frontend::capture::mirror::state::State;
use crate::frontend::capture::options::Event;
use crate::local::bind::BoundStream;
use crate::local::engine::StopCode;
use crate::local::engine::open::{Recovery, open_meta};
use crate::remote::handover::standby::Standby;
use crate::remote::handover::{self, CaughtUp, PrepareOptions, Prepared};
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::retry::Deadline;
use crate::remote::replicator::threads::Pool;
use crate::remote::restore::{RestoreMode, RestoreProgress, restore_as};
use highwater_base::Offset;
use highwater_client::code::{Class, Code, Coded as _};
use std::time::{Duration, Instant};

/// How long a database with a mirror waits for the server before it starts anyway.
const SERVER_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const RACE_PAUSE: Duration = Duration::from_millis(20);
const UPLOAD_PAUSE: Duration = Duration::from_millis(500);

pub(in crate::frontend::capture) fn remote(context: &Context, url: &str) -> Result<RemoteStream> {
    Ok(RemoteStream::new(url, context.client())?.until(Instant::now().checked_add(context.options.timeout)))
}

/// A start that goes on without its claim is fenced by the instance that it should replace. So it gives up early only
/// if nothing has responded.
fn server_timeout(context: &Context) -> Duration {
    let has_responded = context.setup.as_ref().is_some_and(|setup| setup.has_responded);
    if has_responded { context.options.timeout } else { context.options.timeout.min(SERVER_TIMEOUT) }
}

/// Whether anything of a database was written to `url`. It only reads.
/// # Errors
/// The stream cannot be read, or holds something else.
pub fn holds_database(url: &str, options: &Options) -> std::result::Result<bool, CaptureError> {
    let remote = RemoteStream::new(url, options.client())?.until(Instant::now().checked_add(options.timeout));
    let Some(found) = remote.find()? else { return Ok(false) };
    Ok(remote.holds_database(&found.head)?)
}

/// The stream at a URL.
pub(in crate::frontend::capture) struct Found {
    /// `None` if it is missing or empty.
    pub written: Option<BoundStream>,
    /// The stream does not continue the mirror: `History` if its server was restored, and otherwise `Recreated`.
    pub mismatch: Option<StopCode>,
}

pub(in crate::frontend::capture) fn find(context: &Context, url: &str, mirror: Option<&Meta>) -> Result<Found> {
    let remote = remote(context, url)?;
    let Some(found) = remote.find()? else {
        return Ok(Found { written: None, mismatch: mirror.map(|_| StopCode::Recreated) });
    };
    let mismatch = mirror.and_then(|Meta { binding, stream_end, .. }| {
        let is_same_cluster = found.identity.cluster_id == binding.cluster_id;
        if is_same_cluster && found.head.incarnation == binding.incarnation && found.head.next >= *stream_end {
            return None;
        }
        // `db rejoin` continues only a restored stream that nothing has written to.
        let is_restored = found.head.previous.is_some_and(|(_, restored_end)| found.head.next == restored_end);
        Some(if is_same_cluster && is_restored { StopCode::History } else { StopCode::Recreated })
    });
    let written = remote.holds_database(&found.head)?.then(|| remote.bound(&found, found.head.next));
    Ok(Found { written, mismatch })
}

/// Like [`find`], without a mirror. That the stream holds a database may have been read a moment ago, but not that it is
/// empty.
pub(super) fn find_to_restore(context: &Context, url: &str) -> Result<Found> {
    let remote = remote(context, url)?;
    if context.abandoned.is_none()
        && let Some(found) = remote.recent()
        && remote.holds_database(&found.head)?
    {
        return Ok(Found { written: Some(remote.bound(&found, found.head.next)), mismatch: None });
    }
    find(context, url, None)
}

/// How catching up ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CatchUp {
    Current,
    Unreachable,
    /// The URL serves another stream or history.
    Replaced,
    /// The stream was taken back, and has another machine's commits in place of the mirror's.
    Diverged,
}

/// Restores the mirror, or catches it up from `before`.
pub(super) fn catch_up(context: &Context, url: &str, before: Option<&Meta>) -> Result<CatchUp> {
    if context.setup.as_ref().is_some_and(|setup| setup.has_hung) && before.is_some_and(|meta| meta.stop.is_none()) {
        context.notice("starting, although it may be behind its stream: the bucket does not respond");
        return Ok(CatchUp::Unreachable);
    }
    let options = PrepareOptions { timeout: server_timeout(context), ..PrepareOptions::default() };
    let started = Instant::now();
    let deadline = Deadline::for_outage(url, context.options.timeout);
    loop {
        let path = &context.mirror.database;
        let mut report = |at: RestoreProgress| {
            deadline.record_progress(at.bytes_total.saturating_sub(at.bytes));
            context.progress("restoring", at.bytes, at.bytes_total);
        };
        let prepare = || match before {
            Some(_) => handover::prepare_with(&context.disk, path, url, options, &|| context.client(), &mut report),
            None => restore_mirror(context, url, &mut report).map(Prepared::Restored),
        };
        let announce = |error| context.notice(format!("still waiting for its stream: {error}"));
        // Each attempt keeps what the one before it has downloaded.
        let prepared = deadline.repeat(prepare, |error| error.class() == Class::Outage, announce);
        match (prepared, before) {
            // Another machine has claimed a new stream, and is sending the database.
            (Err(StreamError::Empty { .. }), _) if started.elapsed() < options.timeout.min(SERVER_TIMEOUT) => {
                std::thread::sleep(UPLOAD_PAUSE);
                continue;
            }
            (Ok(Prepared::Replaced), _) | (Err(StreamError::Replaced { .. }), Some(_)) => return Ok(CatchUp::Replaced),
            (Err(error), _) => return Err(error.into()),
            // The program would run on its old rows beside the newer files.
            (Ok(Prepared::Unchecked(why)), _) if context.setup.as_ref().is_some_and(|setup| setup.is_outdated) => {
                let text =
                    format!("is in an older copy of the stored directory, and cannot be brought up to date: {why}");
                return Err(context.error(Code::of_message(&why), text));
            }
            (Ok(Prepared::Unchecked(why)), _) => {
                context.notice(format!("starting, although it may be behind its stream: {why}"));
                return Ok(CatchUp::Unreachable);
            }
            (Ok(Prepared::CaughtUp(CaughtUp { set_aside: Some(set_aside), .. })), _) => context.notice(set_aside),
            (Ok(_), Some(before)) => return check_history(context, before),
            (Ok(_), None) => {}
        }
        return Ok(CatchUp::Current);
    }
}

/// Restores the mirror without waiting for an unfinished first commit. Returns its commit.
pub(in crate::frontend::capture) fn download_now(context: &Context, url: &str) -> Result<u64> {
    let mut report = |at: RestoreProgress| context.progress("restoring", at.bytes, at.bytes_total);
    Ok(restore_as(&context.disk, url, &context.mirror.database, RestoreMode::Bound, context.client(), &mut report)?.lsn)
}

/// Checks that the stream had the last commit of a mirror that is current now.
fn check_history(context: &Context, before: &Meta) -> Result<CatchUp> {
    let deadline = Deadline::for_outage(&before.binding.url, server_timeout(context));
    let checked = deadline.repeat(|| has_diverged(context, before), |error| error.class() == Class::Outage, |_| ());
    // A replay keeps the lineage, and a download begins another.
    if open_meta(&*context.disk, &context.mirror)?.1.binding.lineage == before.binding.lineage {
        return Ok(match checked {
            Ok(true) => CatchUp::Diverged,
            Ok(false) => CatchUp::Current,
            Err(error) => {
                context.notice(format!("starting, although it may be behind its stream: {error}"));
                CatchUp::Unreachable
            }
        });
    }
    if matches!(checked, Ok(true)) || !has_next_batch(&remote(context, &before.binding.url)?, before) {
        // A source at that commit is then its only copy, and must not count as only behind.
        State::update(context, State::forget_mirror)?;
    }
    Ok(CatchUp::Current)
}

/// Whether only the mirror's own claims follow its end in the stream, as when a run has ended before their response.
/// Catching up leaves those to the replicator, whereas a standby takes them for another writer's.
fn has_unrecorded_claim(context: &Context, mirror: &Mirror) -> bool {
    let meta = mirror.engine.meta().clone();
    let check = || -> Result<bool> {
        let remote = remote(context, &meta.binding.url)?;
        let has_grown = remote.find()?.is_some_and(|found| found.head.next > meta.stream_end);
        let recovery = Recovery { disk: &*context.disk, layout: &context.mirror };
        Ok(has_grown && !handover::has_other_writer(&remote, &meta, &recovery)?)
    };
    check().unwrap_or(false)
}

/// Reads a bucket's first object, which no listing shows to be corrupt. The process remembers such damage, and then
/// confirms nothing until a snapshot has repaired it.
pub(super) fn check_first_object(context: &Context, Meta { binding, stream_end, .. }: &Meta) {
    let Ok(remote) = RemoteStream::new(&binding.url, context.client()) else { return };
    if *stream_end > Offset(0) {
        // Retention may have dropped it, and the claim reports an outage.
        drop(remote.until(Some(Instant::now())).read_unless_corrupt(
            Offset(0),
            HEADER_BYTES as u64,
            binding.incarnation,
            1,
        ));
    }
}

/// Returns `false` if the mirror has to catch up again. Without a server, the replicator claims later; if another
/// machine has written by then, that fences this one.
pub(super) fn claim(context: &Context, mirror: &Mirror, is_reachable: bool) -> bool {
    let engine = &mirror.engine;
    // A standby claims without the replicator, which would ask the guard.
    let is_reachable = is_reachable && context.claim_guard().is_none_or(|guard| guard.check().is_ok());
    let standby = Standby::new(engine.clone(), Box::new(highwater_client::Options::from_environment));
    if is_reachable && engine.is_standby() && standby.take_over().is_err() && !has_unrecorded_claim(context, mirror) {
        return false;
    }
    engine.leave_standby();
    mirror.replication.push();
    let deadline = Instant::now() + server_timeout(context);
    // A directory's start names a refusal once for all its databases.
    let mut has_explained = context.root().is_some();
    while is_reachable
        && Instant::now() < deadline
        // A stream that has moved never opens again.
        && !(mirror.replication.is_stream_closed() && mirror.replication.trouble_code() == Code::Rejected)
        && mirror.replication.wait_until(RACE_PAUSE, |_| mirror.is_claimed()) == Ok(false)
    {
        // The replicator drops the request if it finds that the stream already has the pending commits.
        mirror.replication.push();
        Pool::shared().help_if_starved();
        if !has_explained && mirror.replication.trouble_code() == Code::Forbidden {
            has_explained = true;
            (context.options.report)(Event::Paused(format!("still waiting: {}", mirror.replication.trouble())));
        }
    }
    // The program starts next, and `db status` must not call it protected until the next periodic page.
    if !mirror.replication.trouble().is_empty() {
        engine.publish_now();
    }
    engine.stop_reason().is_none()
}
