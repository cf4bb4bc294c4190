//! Keeps the store in order: looks for lost chunks, collects, and deletes the streams of expired databases.

use super::host::OsHost;
use super::shared::{FailedCheck, Shared};
use crate::error::Result;
use crate::files::catalog::Change;
use crate::files::cut::Cutter;
use crate::files::format::Manifest;
use crate::files::name::Name;
use crate::files::store::collection::{self, Collection};
use crate::files::store::reader::{Store, is_damage};
use crate::files::store::writer::{self, Writer};
use crate::files::system::now_ms;
use crate::names::stream_url;
use crate::ownership::record_at;
use crate::record;
use highwater_base::Lock as _;
use highwater_client::backend::Remote;
use highwater_sqlite::capture::{Condition, Options, Retention, forget_access};
use std::collections::HashSet;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(30);
/// How often the stream is looked for. A bucket charges for each request.
const SERVER_LOOK_INTERVAL: Duration = Duration::from_secs(5);
const BUCKET_LOOK_INTERVAL: Duration = Duration::from_secs(60);
const AUDIT_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

/// Data expires only by both clocks, so that a wrong one deletes nothing early.
fn earliest_ms(writer: &Writer) -> u64 {
    now_ms().min(writer.store.server_time_ms().unwrap_or(u64::MAX))
}

/// What decides when the next collection is due.
struct History {
    manifest: Manifest,
    first_cut_ms: Option<u64>,
    /// The stream's end when that was looked up.
    end: u64,
}

impl History {
    fn read(writer: &Writer) -> Result<Self> {
        let (end, manifest) = (writer.end(), writer.store.manifest()?);
        let first_cut_ms = match writer.store.cuts_from(manifest.oldest.offset).next_cut() {
            // A collection is then due. If it finds the damage too, `repair` runs.
            Err(error) if is_damage(&error) => Some(0),
            cut => cut?.map(|cut| cut.stored_ms),
        };
        Ok(Self { manifest, first_cut_ms, end })
    }
}

/// The thread that audits and collects until the run closes.
pub(super) fn run(shared: &Shared, writer: &Writer) {
    let mut audited_at = None::<Instant>;
    let mut history = None;
    let mut pause = TICK;
    let mut damaged_at_ms = None;
    let mut looked_at = Instant::now();
    let look_interval =
        if Remote::of(&shared.url).transport.has_server { SERVER_LOOK_INTERVAL } else { BUCKET_LOOK_INTERVAL };
    loop {
        std::thread::sleep(pause);
        if shared.is_closing.load(SeqCst) {
            return;
        }
        let result = if audited_at.is_none_or(|at| at.elapsed() >= AUDIT_INTERVAL) {
            let audited = audit(shared, writer);
            audited_at = audited.is_ok().then(Instant::now);
            audited
        } else {
            collect_if_due(shared, writer, &mut history, damaged_at_ms)
        };
        if result.is_err() || looked_at.elapsed() >= look_interval {
            // An outage shows in the checks of the databases, or in `check_alone`.
            drop(look_for_stream(shared, writer));
            looked_at = Instant::now();
        }
        pause = if result.is_ok() { TICK } else { RETRY };
        match result {
            Err(error) if is_damage(&error) => {
                damaged_at_ms = Some(now_ms());
                shared.is_damaged.store(true, SeqCst);
            }
            Err(error) if !error.is_outage() => log!("warning: old versions of files are not being deleted: {error}"),
            _ => {}
        }
    }
}

/// While no file changes, nothing else would show that all of them are gone.
fn look_for_stream(shared: &Shared, writer: &Writer) -> Result<()> {
    let head = writer.store.remote.head()?;
    let is_lost = head.is_none_or(|head| head.incarnation != writer.store.incarnation);
    if shared.is_stream_lost.swap(is_lost, SeqCst) != is_lost {
        shared.publish();
    }
    Ok(())
}

/// Does for files without a database what an idle database does for its stream: two failures end the protection.
pub(super) fn check_alone(shared: &Shared, has_database: bool) {
    let before = shared.failed_check();
    let writer = shared.barrier.writer.get().filter(|_| !has_database);
    let error = writer.and_then(|writer| look_for_stream(shared, writer).err());
    let writes = shared.barrier.activity.writes.load(SeqCst);
    let mut failed = shared.last_failure.locked();
    let is_repeat = failed.as_ref().is_some_and(|earlier| earlier.writes == writes);
    *failed = error.map(|error| FailedCheck { condition: Condition::of(&error), is_repeat, writes });
    drop(failed);
    if shared.failed_check() != before {
        shared.publish();
    }
}

pub(super) fn audit(shared: &Shared, writer: &Writer) -> Result<()> {
    let _collecting = shared.collecting.locked();
    let lost = collection::audit(writer, &HashSet::new())?;
    shared.lost_chunks.locked().new.extend(lost);
    Ok(())
}

/// History in which a collection has met damage stays until that time has left the window.
fn collect_if_due(
    shared: &Shared,
    writer: &Writer,
    known: &mut Option<History>,
    damaged_at_ms: Option<u64>,
) -> Result<()> {
    let chosen = window_if_full(shared).map(|window| window.0);
    let recorded = || shared.summary.locked().as_ref().map(|summary| summary.retention_ms);
    let Some(window) = chosen.or_else(recorded) else { return Ok(()) };
    let current = known.take().filter(|it| it.first_cut_ms.is_some() || it.end == writer.end());
    let history = current.map_or_else(|| History::read(writer), Ok)?;
    let first_cut_ms = history.first_cut_ms.map(|cut_ms| cut_ms.max(damaged_at_ms.unwrap_or(0)));
    let frees_room = chosen.is_some() && first_cut_ms.is_some_and(|cut_ms| cut_ms < cutoff_ms(writer, window));
    if !frees_room && !collection::is_due(&history.manifest, writer.end(), first_cut_ms, window, earliest_ms(writer)) {
        *known = Some(history);
        return Ok(());
    }
    let _collecting = shared.collecting.locked();
    publish(shared, writer, Collection::prepare(writer, cutoff_ms(writer, window), now_ms())?)
}

/// The window of this run, while the stream is full. No cut ends then, not even the one that would record a shorter one.
pub(super) fn window_if_full(shared: &Shared) -> Option<Retention> {
    let is_full = shared.barrier.activity.trouble.locked().as_ref().is_some_and(writer::is_full);
    shared.barrier.retention.locked().filter(|_| is_full)
}

/// When the retention window begins.
pub(super) fn cutoff_ms(writer: &Writer, window: Option<u64>) -> u64 {
    window.map_or(0, |window| earliest_ms(writer).saturating_sub(window))
}

pub(super) fn publish(shared: &Shared, writer: &Writer, collection: Collection) -> Result<()> {
    shared.lost_chunks.locked().new.extend(&collection.lost);
    collection.publish(writer)
}

/// Invariant 7: the stream of a deleted database lasts for the retention window.
pub(super) fn expire_database(cutter: &mut Cutter<OsHost>) {
    let Some(window) = cutter.catalog.retention_ms else { return };
    let host = &cutter.host;
    let cutoff_ms = earliest_ms(&host.writer).saturating_sub(window);
    let is_member = |name| host.members.all().iter().any(|it| it.name.file == host.shared.barrier.disk.path(name));
    let mut deleted = cutter.catalog.deleted_databases.iter();
    let is_unused = |name| !is_member(name) && !cutter.catalog.may_return(name);
    let Some((name, _)) = deleted.find(|(name, deleted_ms)| **deleted_ms < cutoff_ms && is_unused(name)) else {
        return;
    };
    // A failure is tried again later.
    let is_deleted = delete_stream(host, name, &|| !is_member(name)).unwrap_or(false);
    if is_deleted {
        cutter.add_change(Change::ForgetDeletion(name.clone()));
    }
}

/// Returns `false` if the name is in use again.
fn delete_stream(host: &OsHost, name: &Name, is_unused: &dyn Fn() -> bool) -> Result<bool> {
    let url = stream_url(&host.shared.url, &name.to_string());
    let options = Options { timeout: Duration::ZERO, ..host.shared.options.clone() };
    // Responses wait during the rest, so an outage must show before.
    let stream = Store::open(&url, &options)?;
    // A run that began in an outage has not taken it off the record, where it would count as lost.
    if record::read(&host.shared.url, &options)?.members.contains(&name.to_string()) {
        record_at(&host.shared.url, &options)?.update(|record| _ = record.members.remove(&name.to_string()))?;
    }
    let delete = || {
        // Another machine may have created a database under that name.
        if !is_unused() || host.writer.is_taken_over()? {
            return Ok(false);
        }
        stream.as_ref().map_or(Ok(()), Store::delete)?;
        forget_access(&url, options.clone())?;
        Ok(true)
    };
    let mut result = Ok(false);
    host.members.while_unchanged(&mut || result = delete());
    result
}
