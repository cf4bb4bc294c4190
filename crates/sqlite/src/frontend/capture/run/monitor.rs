//! Warns about what does not stop capture: a database that the application does not use, or uses under another name,
//! trouble with replication, and a large `-wal`.

use crate::formats::layout::captured_by;
use crate::frontend::capture::context::{Context, Options};
use crate::frontend::capture::health::Condition;
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::platform::processes;
use crate::frontend::capture::setup::Usage;
use crate::frontend::capture::source::Source;
use crate::frontend::vfs::notices::{NoticeTracker, Observation};
use crate::local::engine::LogPosition;
use crate::remote::replicator::report::Report;
use highwater_client::code::Code;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long after its first response an application may take to open an existing database.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// When an application that has not responded is first checked, and how often that and a warning are repeated.
const SILENT_TIMEOUT: Duration = Duration::from_secs(8);
const UNUSED_INTERVAL: Duration = Duration::from_secs(60);
/// Longer than the longest interval between two uploads to a bucket.
const STALLED: Duration = Duration::from_secs(11);
const NAMES_MAX: usize = 8;
/// No open or close of SQLite holds its lock this long without a `-wal`.
const LOCKED_WITHOUT_LOG: Duration = Duration::from_millis(900);
/// A `-wal` with this much that is not checkpointed is reported after [`LARGE_WAL_TICKS`] ticks with commits.
const LARGE_WAL_BYTES: u64 = 64 << 20;
const LARGE_WAL_TICKS: u32 = 5;
const LARGE_WAL_TICK: Duration = Duration::from_millis(900);

pub(crate) struct Monitor {
    started: Instant,
    usage: Usage,
    /// This monitor warns for all databases that share the usage.
    is_reporter: bool,
    use_checked_at: Option<Instant>,
    /// Why the database seems to be the wrong one.
    pub warning: Option<Condition>,
    /// A connection writes a `-wal` that capture cannot find.
    pub hidden_log: Option<Condition>,
    /// States are logged that may hold part of a transaction.
    pub kept_lock: Option<Condition>,
    /// Since when the file has been locked without a log, and how often it had been closed by then.
    locked_without_log: Option<(Instant, u64)>,
    /// Why commits do not reach the stream, although the replicator has no error.
    pub silence: Option<Condition>,
    /// Since when commits have waited without an acknowledgement, and at which position.
    waiting: Option<(Instant, LogPosition)>,
    wal_checked_at: Instant,
    large_wal_ticks: u32,
    notices: NoticeTracker,
}

impl Monitor {
    pub fn new(usage: Usage) -> Self {
        Self {
            started: Instant::now(),
            is_reporter: usage.become_reporter(),
            usage,
            use_checked_at: None,
            warning: None,
            hidden_log: None,
            kept_lock: None,
            locked_without_log: None,
            silence: None,
            waiting: None,
            wal_checked_at: Instant::now(),
            large_wal_ticks: 0,
            notices: NoticeTracker::default(),
        }
    }

    /// A mistyped path looks like a database that is idle, or that the application has yet to create.
    pub fn check_use(&mut self, context: &Context, source: Option<&Source>, responded_at: Option<Instant>) {
        let is_missing = source.is_none() && context.is_source_empty();
        if !self.usage.is_used() && source.map_or(!is_missing, |source| was_opened(context, source)) {
            self.usage.mark_used();
        }
        if self.usage.is_used() || !self.is_reporter {
            self.warning = None;
            return;
        }
        // Without a gate, that time is assumed, and may still lie ahead.
        let responded_at = responded_at.filter(|at| *at <= Instant::now());
        let suspect_at = responded_at.map(|at| if is_missing { at } else { at + OPEN_TIMEOUT });
        let suspect_at = suspect_at.filter(|at| *at <= Instant::now());
        let is_due = match self.use_checked_at {
            Some(at) => at.elapsed() >= UNUSED_INTERVAL || suspect_at > Some(at),
            None => suspect_at.is_some() || self.started.elapsed() >= SILENT_TIMEOUT,
        };
        if !is_due {
            return;
        }
        self.use_checked_at = Some(Instant::now());
        if !is_missing
            && (source.is_some_and(|it| it.database.has_writer()) || processes::is_open(&context.source.database))
        {
            self.usage.mark_used();
            return;
        }
        let command = processes::descendants();
        // Without a response, only the command's own files say anything.
        let others = if command.is_empty() && responded_at.is_none() { Vec::new() } else { uncaptured(&command) };
        let (code, finding) = match (is_missing, suspect_at) {
            (true, _) => (Code::DatabaseMissing, "it is still missing or empty, so nothing is replicated"),
            (false, None) if others.is_empty() => return,
            (false, _) => {
                (Code::DatabaseUnused, "the application has never opened it, so none of its writes is replicated")
            }
        };
        let mut warning = format!("{finding}. Check that the application uses this path");
        if !others.is_empty() {
            let names = Vec::from_iter(others.iter().take(NAMES_MAX).map(|path| path.display().to_string())).join(", ");
            let user = if command.is_empty() { "Other processes have" } else { "It has" };
            warning += &format!(". {user} these SQLite files open: {names}");
        }
        let warning = Condition::coded(code, warning);
        context.notice(&warning.message);
        self.warning = Some(warning);
    }

    /// Whether it may have to warn for all databases that share its usage.
    pub fn awaits_use(&self) -> bool {
        self.is_reporter && !self.usage.is_used()
    }

    /// A program that only reads a sleeping database starts no worker, and so no [`Self::check_use`].
    pub fn has_unnoted_use(&self, context: &Context, source: &Source) -> bool {
        !self.usage.is_used() && was_opened(context, source)
    }

    /// A short command ends before any warning is due. The advice to adopt a file runs one that opens nothing.
    pub fn check_use_at_end(&self, context: &Context, source: &Source) {
        if self.warning.is_none()
            && !context.options.adopt
            && !self.usage.is_used()
            && !was_opened(context, source)
            && !source.database.has_writer()
        {
            context.notice("no program has opened it during this run. If one should have, check the path");
        }
    }

    pub fn check_replication(&mut self, context: &Context, mirror: &Mirror) {
        let progress = mirror.engine.progress();
        let seen = Observation {
            stop: None,
            trouble: mirror.replication.trouble(),
            acknowledged: progress.acknowledged,
            pending_commits: progress.last_lsn - progress.acknowledged_lsn,
            link_progress: mirror.replication.link_progress(),
        };
        if !seen.trouble.is_empty() && Report::load(&mirror.engine.shared).staleness().is_some() {
            // The round trip stops a mirror that was fenced while it was idle.
            drop(mirror.replication.sync_point());
        }
        // The files or databases that these commits wait for report their own trouble.
        let is_held_back = seen.trouble.is_empty() && mirror.engine.is_held_back();
        let own = Observation {
            pending_commits: if is_held_back { 0 } else { seen.pending_commits },
            stop: None,
            trouble: seen.trouble.clone(),
            ..seen
        };
        if let Some(line) = self.notices.observe(self.started.elapsed().as_millis() as u64, &own) {
            context.notice(line);
        }
        self.silence = self.find_silence(mirror, &seen);
    }

    /// A request that hangs has no error for a long time, and an idle database makes none that the replicator sees.
    fn find_silence(&mut self, mirror: &Mirror, seen: &Observation) -> Option<Condition> {
        self.waiting = match self.waiting {
            _ if seen.pending_commits == 0 => None,
            // What the commits wait for has its own verdict.
            _ if mirror.engine.is_held_back() => None,
            Some((_, position)) if position == seen.acknowledged => self.waiting,
            _ => Some((Instant::now(), seen.acknowledged)),
        };
        if !seen.trouble.is_empty() {
            return None;
        }
        if self.waiting.is_some_and(|(since, _)| since.elapsed() >= STALLED) {
            let text = format!("nothing that it sent has been acknowledged for {} s or more", STALLED.as_secs());
            return Some(Condition::coded(Code::Stalled, text));
        }
        let silence =
            || mirror.owner.is_silent().then(|| Condition::coded(Code::Unavailable, "the bucket does not respond"));
        mirror.owner.lasting_failure().map(|error| Condition::of(&*error)).or_else(silence)
    }

    /// A `-wal` lies beside the name under which its database was opened, which may be a link in another place.
    pub fn check_log_place(&mut self, context: &Context, source: &Source) {
        let closes = source.reader().database_closes;
        self.locked_without_log = match self.locked_without_log {
            _ if !source.reader().may_have_log_elsewhere() => None,
            Some((since, earlier)) if earlier == closes => Some((since, closes)),
            _ => Some((Instant::now(), closes)),
        };
        if self.locked_without_log.is_none_or(|(since, _)| since.elapsed() < LOCKED_WITHOUT_LOG) {
            self.hidden_log = None;
        } else if self.hidden_log.is_none() {
            let text = "a program has opened it through a link or a mount of the file alone, and keeps its -wal there. \
                Those commits are not replicated, and a gate holds responses. Have every program open this path, or \
                mount its folder";
            context.notice(&self.hidden_log.insert(Condition::coded(Code::WalElsewhere, text)).message);
        }
    }

    pub fn check_kept_lock(&mut self, context: &Context, source: &Source) {
        if !source.has_kept_dot_lock() && !source.is_under_accepted_lock() {
            self.kept_lock = None;
        } else if self.kept_lock.is_none() {
            let text = "its writer keeps its lock and has no journal, so what is replicated can hold part of a \
                transaction. If that outlasts its next commit, turn off exclusive locking, or use a journal mode other \
                than MEMORY and OFF";
            context.notice(&self.kept_lock.insert(Condition::coded(Code::ExclusiveLock, text)).message);
        }
    }

    /// Called while commits arrive.
    pub fn check_wal_size(&mut self, context: &Context, source: &Source) {
        if self.wal_checked_at.elapsed() < LARGE_WAL_TICK {
            return;
        }
        self.wal_checked_at = Instant::now();
        let index = source.index().map(|(index, _)| index).unwrap_or_default();
        let lag_frames = index.frames().saturating_sub(index.backfilled);
        let is_large = index.end.is_some_and(|end| u64::from(lag_frames) * u64::from(end.page_size) >= LARGE_WAL_BYTES);
        self.large_wal_ticks = if is_large { self.large_wal_ticks.saturating_add(1) } else { 0 };
        if self.large_wal_ticks == LARGE_WAL_TICKS {
            let text = "its -wal file is not being checkpointed, which capture leaves to the application. Remove \
                 PRAGMA wal_autocheckpoint=0, or end long read transactions";
            context.notice(Condition::coded(Code::LargeWal, text).message);
        }
    }
}

/// A file of a directory may only be stored there, and a read in rollback mode can leave no trace.
fn was_opened(context: &Context, source: &Source) -> bool {
    let may_be_stored = context.leaves_alone() || (context.root().is_some() && source.is_in_rollback_mode());
    may_be_stored || source.is_locked().unwrap_or(false) || source.reader().was_used
}

/// The open databases that no capture is running for.
fn uncaptured(processes: &[u32]) -> Vec<PathBuf> {
    let is_captured =
        |path: &PathBuf| captured_by(path).is_some() || Context::new(path, Options::default()).is_running();
    processes::open_databases(processes).into_iter().filter(|path| !is_captured(path)).collect()
}
