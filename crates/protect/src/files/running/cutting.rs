//! The thread that makes the cuts: for a response at once, and otherwise once a second.

use super::background::Background;
use super::exceptions::Exceptions;
use super::host::OsHost;
use super::last_mark::LastMark;
use super::reader::OsReader;
use super::shared::{Members, Shared};
use super::{announcing, mappings, repair, upkeep};
use crate::error::Result;
use crate::files::catalog::Change;
use crate::files::cut::{Cutter, Host as _, log_interval_ms};
use crate::files::entry::Kind;
use crate::files::local::folder::{Request, boot, requested_retention};
use crate::files::local::index::Index;
use crate::files::local::plan::Origin;
use crate::files::name::Name;
use crate::files::opening::Opening;
use crate::files::store::writer::is_final;
use crate::files::summary::Summary;
use crate::files::system::{CLOCK_TICK_MS, now_ms, show_time};
use crate::words::warn_if_shortened;
use highwater_base::Lock as _;
use highwater_client::backend::Remote;
use highwater_sqlite::capture::{Event, FileGuard as _, Pacer, Retention, key_flag, quoted};
use highwater_sqlite::settings::RETENTION_MS_DEFAULT;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

const CUT_INTERVAL: Duration = Duration::from_secs(1);
/// Often enough that the kernel's queue of events does not overflow.
const IDLE_POLL: Duration = Duration::from_millis(100);
/// While a response waits for a deletion, which waits for commits.
const COMMIT_POLL: Duration = Duration::from_millis(2);
/// How often logs are stored, and unreadable paths tried again.
const CHORE_INTERVAL: Duration = Duration::from_secs(5);
/// No event shows a write through a mapping or an outside link. This finds one among 100,000 files in ten minutes.
const RECHECKS_PER_CHORE: usize = 1_000;
/// Until a further cut says that its commits are stored, an idle directory's last one keeps the versions before it.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(60);
const INDEX_INTERVAL: Duration = Duration::from_secs(60);
/// A first start with no more files than this, and no more than `--files-wait` in all, leaves none pending.
const FEW_FILES: usize = 256;
/// A server's limit for one stream.
const SERVER_CHUNKS_MAX: u64 = 1 << 19;
/// Without a window, logs are paced as for this one, and slow down as the chunks run out.
const ENDLESS_WINDOW_MS: u64 = 30 * 24 * 3_600_000;

struct Cutting {
    cutter: Cutter<OsHost>,
    shared: Arc<Shared>,
    background: Background,
    exceptions: Exceptions,
    retention: Option<Retention>,
    /// The databases whose windows were last looked at.
    window_sources: BTreeSet<PathBuf>,
    /// A database has gone since the operator last chose a window, so those of the others must not shorten the history.
    keeps_window: bool,
    started: Instant,
    pacer: Pacer,
    cut_at: Instant,
    chores_at: Instant,
    logs_at: Instant,
    /// When the index was saved, and after how many cuts.
    indexed: Option<(Instant, u64)>,
    recheck_from: Name,
    pending_bytes: u64,
    /// The most bytes that were pending since none was.
    pending_total: u64,
}

/// Returns once the run closes and everything is stored.
pub(super) fn run(
    mut opening: Opening,
    shared: Arc<Shared>,
    members: Arc<dyn Members>,
    retention: Option<Retention>,
) -> Result<()> {
    let first_members = members.all().iter().map(|it| it.name.file.clone()).collect();
    while opening.is_late() {
        let error = opening.claim_late().err();
        shared.barrier.activity.trouble.locked().clone_from(&error);
        match error {
            Some(error) if is_final(&error) || shared.barrier.has_ended() || !opening.is_late() => return Err(error),
            Some(_) => std::thread::sleep(CUT_INTERVAL),
            None => {}
        }
    }
    let cutter = new_cutter(opening, shared.clone(), members);
    let (kept, writer) = (shared.clone(), cutter.host.writer.clone());
    std::thread::Builder::new().name("collection".into()).spawn(move || upkeep::run(&kept, &writer))?;
    let (announced, writer) = (shared.clone(), cutter.host.writer.clone());
    std::thread::Builder::new().name("announcing".into()).spawn(move || announcing::run(&announced, &writer))?;
    let scanned = shared.clone();
    std::thread::Builder::new().name("mappings".into()).spawn(move || mappings::run(&scanned))?;
    let mut cutting = Cutting {
        window_sources: first_members,
        keeps_window: retention.is_none() && !cutter.catalog.deleted_databases.is_empty(),
        cutter,
        shared,
        background: Background::new(),
        exceptions: Exceptions::default(),
        retention,
        started: Instant::now(),
        pacer: Pacer::default(),
        cut_at: Instant::now(),
        chores_at: Instant::now(),
        logs_at: Instant::now(),
        indexed: None,
        recheck_from: Name::root(),
        pending_bytes: 0,
        pending_total: 0,
    };
    let result = cutting.follow().and_then(|()| cutting.close());
    // The last mark has its own repetitions, and none may follow its end.
    cutting.shared.announcement.locked().end();
    if result.is_err() && !cutting.shared.is_in_place() {
        cutting.cutter.undo_after_loss()?;
    }
    result
}

fn new_cutter(mut opening: Opening, shared: Arc<Shared>, members: Arc<dyn Members>) -> Cutter<OsHost> {
    let mut catalog = opening.take_catalog();
    let Opening { reconciled, config, origin, is_damaged, .. } = opening;
    if is_damaged {
        // The repaired catalog must not pass for a whole one before it has these files.
        catalog.pending.extend(reconciled.unstored.iter().map(|(name, _)| name.clone()));
        shared.is_damaged.store(true, SeqCst);
    }
    let writer = shared.barrier.writer.get().expect("the catalog is claimed").clone();
    let reader = OsReader::new(&shared, &writer);
    // The first cut records them as if they had just left, unless other databases have taken their names.
    let deleted = shared.barrier.deleted_in_outage.get().into_iter().flatten();
    let departed = deleted.filter(|name| !catalog.deleted_databases.contains_key(name)).cloned().collect();
    let first_unsent_ms = members.all().iter().filter_map(|it| it.capture.first_unsent_ms()).min();
    let host = OsHost { shared, members, writer, reader, config: config.clone(), departed };
    let mut cutter = Cutter::new(host, catalog, reconciled.known, config.wait_bytes.unwrap_or(u64::MAX));
    if let Some(time_ms) = first_unsent_ms {
        cutter.begin_before(time_ms);
    }
    // A damaged catalog may lack the folder that has replaced a file.
    if !is_damaged {
        cutter.excluded_databases = reconciled.excluded_databases;
    }
    if let Some(wait_bytes) = config.wait_bytes {
        let bytes: u64 = reconciled.unstored.iter().map(|(_, stat)| stat.stamp.bytes).sum();
        // After any later start, unsent commits may name the files.
        let is_first_upload = origin == Origin::First && (bytes > wait_bytes || reconciled.unstored.len() > FEW_FILES);
        for (name, stat) in &reconciled.unstored {
            if is_first_upload || cutter.catalog.pending.contains(name) {
                cutter.add_found(name, stat);
            }
        }
    }
    for name in reconciled.lost {
        cutter.add_lost(name);
    }
    for change in reconciled.changes {
        cutter.add_change(change);
    }
    cutter
}

impl Cutting {
    fn follow(&mut self) -> Result<()> {
        let barrier = self.shared.barrier.clone();
        self.follow_retention();
        self.step(true, false)?;
        self.shared.publish();
        while !self.shared.is_closing.load(SeqCst) {
            if barrier.has_ended() {
                return Err(crate::error::Error::TakenOver);
            }
            if self.chores_at.elapsed() >= CHORE_INTERVAL {
                self.do_chores()?;
            }
            self.serve_requests()?;
            if self.shared.has_successor.load(SeqCst) {
                self.hold_mark();
            }
            let may_cut = barrier.is_awaited() || self.cut_at.elapsed() >= CUT_INTERVAL;
            let has_events = barrier.inbox(|inbox| !inbox.events.is_empty());
            mappings::take_scans(&mut self.cutter);
            self.cutter.note_stored_commits();
            self.step(may_cut && (has_events || self.cutter.has_work()), false)?;
            if !(may_cut && has_events) {
                let is_urgent = barrier.is_awaited() && self.cutter.awaits_commits();
                std::thread::park_timeout(if is_urgent { COMMIT_POLL } else { IDLE_POLL });
            }
        }
        Ok(())
    }

    fn serve_requests(&mut self) -> Result<()> {
        repair::serve_request(&mut self.cutter)?;
        for request in [Request::Flush, Request::Dismiss, Request::Retention] {
            let file = request.file(&self.shared.barrier.disk.root);
            if !file.exists() {
                continue;
            }
            match request {
                Request::Dismiss => self.cutter.add_change(Change::DismissLosses),
                Request::Retention => {
                    // The command may still be writing the file.
                    let Some(window) = requested_retention(&file) else { continue };
                    self.retention = Some(window);
                    self.window_sources.clear();
                    self.keeps_window = false;
                    self.follow_retention();
                }
                _ => self.cutter.add_logs(),
            }
            self.step(true, false)?;
            self.shared.publish();
            // After a failure, the caller times out.
            drop(std::fs::remove_file(file));
        }
        Ok(())
    }

    /// Makes a cut if one is due, or an upload has ended.
    fn step(&mut self, is_due: bool, is_closing: bool) -> Result<()> {
        repair::run(&mut self.cutter)?;
        let finished = self.background.poll(&mut self.cutter, is_closing)?;
        self.shared.announcement.locked().update(&mut self.cutter, self.background.leases());
        if !is_due && finished.files.is_empty() {
            self.show_progress();
            return Ok(());
        }
        // A bucket charges for each append, as for a database's.
        let pacing = if is_closing { None } else { self.cutter.host.writer.store.remote.stream().transport().pacing };
        let due_ms = pacing.map_or(0, |pacing| self.pacer.next_at_ms(pacing, true));
        std::thread::sleep(Duration::from_millis(due_ms).saturating_sub(self.started.elapsed()));
        let (began_ms, cuts_before) = (self.started.elapsed().as_millis() as u64, self.cutter.catalog.cuts);
        if is_closing || self.shared.summary.locked().is_none() {
            *self.shared.shown_cut.locked() = Arc::downgrade(&self.cutter.host.reader.lease);
        }
        self.cutter.cut(finished.files)?;
        self.shared.withholds_deletions.store(self.cutter.withholds_deletions(), SeqCst);
        if let Some(pacing) = pacing
            && self.cutter.catalog.cuts > cuts_before
        {
            self.pacer.record(pacing, began_ms);
        }
        self.shared.barrier.has_cut.notify_all();
        drop(finished.leases);
        repair::check(&self.cutter);
        self.trim_journal();
        self.cutter.host.reader.lease = self.cutter.host.writer.lease();
        self.cut_at = Instant::now();
        if let Some(time_ms) = self.cutter.undo_time_ms.take() {
            let (url, time) = (&self.shared.url, show_time(time_ms));
            let command = format!("highwater db restore {} undone/ --at {time}{}", quoted(url), key_flag(url));
            log!("many files were deleted. If that was a mistake, `{command}` restores the directory as it was before");
        }
        self.exceptions.explain_large_file(&self.cutter);
        self.pending_bytes = self.cutter.pending.uploads().map(|(_, bytes)| bytes).sum();
        self.show_progress();
        Ok(())
    }

    fn trim_journal(&self) {
        if self.cutter.has_unstored_deletions() {
            return;
        }
        let (folder, barrier) = (self.shared.folder.locked(), &self.shared.barrier);
        barrier.events(|inbox| barrier.recent_deletions.locked().forget(&barrier.disk.root, |pass| inbox.covers(pass)));
        let is_obsolete = barrier.events(|inbox| barrier.journal.locked().forget(|pass| inbox.covers(pass)));
        if is_obsolete {
            folder.remove_journal();
        }
    }

    fn do_chores(&mut self) -> Result<()> {
        self.chores_at = Instant::now();
        self.cutter.host.require_in_place()?;
        if self.indexed.is_none_or(|(at, cuts)| cuts != self.cutter.catalog.cuts && at.elapsed() >= INDEX_INTERVAL) {
            self.save_index();
        }
        if self.cut_at.elapsed() >= CONFIRMATION_DELAY {
            self.cutter.confirm_all();
        }
        self.follow_retention();
        upkeep::expire_database(&mut self.cutter);
        // The way back to the last whole state changes when that leaves the window.
        if self.cutter.catalog.whole.is_some() || !self.cutter.catalog.lost.is_empty() {
            self.cutter.host.report(&self.cutter.catalog, &self.cutter.pending);
        }
        self.look_for_changes(RECHECKS_PER_CHORE);
        self.exceptions.explain_log(&mut self.cutter);
        if self.logs_at.elapsed() >= self.log_interval() {
            self.logs_at = Instant::now();
            self.cutter.add_logs();
        }
        Ok(())
    }

    /// Busy logs must not use up the chunks of a server's stream. A bucket has no such limit.
    fn log_interval(&mut self) -> Duration {
        let writer = &self.cutter.host.writer;
        if !writer.store.remote.stream().transport().has_server {
            return Duration::ZERO;
        }
        let free = SERVER_CHUNKS_MAX.saturating_sub(writer.stored.locked().len() as u64);
        let window_ms = self.cutter.catalog.retention_ms.unwrap_or(ENDLESS_WINDOW_MS);
        Duration::from_millis(log_interval_ms(self.cutter.count_changed_logs(), window_ms, free))
    }

    /// Files are kept for as long as any database, whose old rows may name them.
    fn follow_retention(&mut self) {
        let catalog = &self.cutter.catalog;
        let current = (catalog.cuts > 0).then_some(Retention(catalog.retention_ms));
        let databases = self.cutter.host.members.all();
        let sources = BTreeSet::from_iter(databases.iter().map(|it| it.name.file.clone()));
        self.keeps_window |= !self.window_sources.is_subset(&sources);
        self.window_sources = sources;
        let kept = if self.keeps_window { current } else { None };
        // A new database has the default window for a moment, before it gets that of the files.
        let opened = databases.iter().filter(|it| it.capture.logged_commit() > 0);
        let windows = opened.filter_map(|it| it.capture.retention()).chain(self.retention).chain(kept);
        let longest = windows.max_by_key(|window| window.0.unwrap_or(u64::MAX));
        let window = longest.or(current).unwrap_or(Retention(Some(RETENTION_MS_DEFAULT)));
        *self.shared.barrier.retention.locked() = Some(window);
        if current != Some(window) {
            warn_if_shortened(current.unwrap_or(window), window);
            self.cutter.add_change(Change::Retention(window.0));
        }
    }

    /// Gives the next cut the changes that start none, and compares the stamps of `count` files.
    fn look_for_changes(&mut self, count: usize) {
        let (cutter, disk) = (&mut self.cutter, &self.shared.barrier.disk);
        let mut changed = Vec::from_iter(cutter.pending.troubles.keys().take(count).cloned());
        let mut paths = cutter.known.paths().range(self.recheck_from.clone()..);
        for (name, version) in paths.by_ref().take(count) {
            let is_same = |stat: crate::files::entry::Stat| match version.kind {
                // A folder's times change with each of a database's journals.
                Kind::Directory => (stat.stamp.device, stat.stamp.inode) == (version.stamp.device, version.stamp.inode),
                _ => stat.stamp == version.stamp,
            };
            if !disk.stat(name).is_ok_and(|stat| stat.is_some_and(is_same)) {
                changed.push(name.clone());
            }
        }
        self.recheck_from = paths.next().map_or_else(Name::root, |(name, _)| name.clone());
        // A log that has an event is sent at its own pace.
        let announced = self.shared.barrier.inbox(|inbox| inbox.changed()).unwrap_or_default();
        for name in changed.into_iter().filter(|name| !announced.contains(name)) {
            cutter.revisit(name);
        }
    }

    fn save_index(&mut self) {
        let Cutter { known, catalog, pending, sampled_logs, unsent_times, .. } = &self.cutter;
        let saved_ms = now_ms();
        let Some(changed) = self.shared.barrier.inbox(|inbox| inbox.changed()) else { return };
        let stored = known.paths().iter().filter(|(name, version)| {
            let is_settled = version.is_trusted && version.stamp.changed_ms() + CLOCK_TICK_MS <= saved_ms;
            let lags = changed.contains(name) || sampled_logs.contains_key(name) || unsent_times.contains_key(name);
            is_settled && !pending.needs_mark(name) && !lags
        });
        let files = stored.filter_map(|(name, version)| Some((name, version.stamp, catalog.entries.get(name)?)));
        let index = Index::encode(&boot(), saved_ms, files);
        self.shared.folder.locked().save_index(&index);
        self.indexed = Some((Instant::now(), catalog.cuts));
    }

    fn show_progress(&mut self) {
        let total = self.pending_total.max(self.pending_bytes);
        let left = self.pending_bytes.saturating_sub(self.background.done_bytes());
        if total > 0 {
            (self.shared.options.report)(Event::Progress("uploading files", total - left, total));
        }
        self.pending_total = if self.pending_bytes == 0 { 0 } else { total };
    }

    fn close(&mut self) -> Result<()> {
        self.hold_mark();
        self.recheck_from = Name::root();
        self.look_for_changes(usize::MAX);
        self.cutter.begin_closing();
        repair::serve_request(&mut self.cutter)?;
        if !self.cutter.pending.mapped.is_empty() {
            mappings::follow(&mut self.cutter, &crate::files::local::mappings::scan());
        }
        self.follow_retention();
        self.store_the_rest()?;
        // A new machine has downloaded the files, and must not wait for an audit.
        if !self.shared.has_successor.load(SeqCst) {
            // The machine may be discarded next, and only its files can replace a lost chunk. An outage hides none.
            drop(upkeep::audit(&self.shared, &self.cutter.host.writer));
            Remote::of(&self.shared.url).audit_once(&self.shared.url);
            self.store_the_rest()?;
        }
        if let Some((name, end)) = self.cutter.release_held() {
            let Cutter { catalog, pending, host, .. } = &self.cutter;
            let summary = Summary::of(&self.shared.url, catalog, pending, host.config.may_pause);
            self.shared.last_mark.get_or_init(|| LastMark { name, end, summary });
        }
        std::thread::sleep(Duration::from_millis(CLOCK_TICK_MS));
        self.save_index();
        let mut folder = self.shared.folder.locked();
        folder.record.get_or_insert_default().closed_ms = Some(now_ms());
        if folder.exists() || !self.cutter.host.members.all().is_empty() {
            // The next start then takes the run for a crashed one.
            drop(folder.save(true));
        }
        Ok(())
    }

    fn hold_mark(&mut self) {
        self.cutter.pending.held = self.cutter.pending.first_awaited().cloned();
    }

    fn store_the_rest(&mut self) -> Result<()> {
        let barrier = self.shared.barrier.clone();
        let _awaited = barrier.begin_wait();
        self.cutter.confirm_all();
        self.step(true, true)?;
        self.hold_mark();
        while self.cutter.is_unfinished() && !barrier.has_ended() {
            std::thread::park_timeout(COMMIT_POLL);
            self.step(self.cutter.has_work(), true)?;
        }
        Ok(())
    }
}
