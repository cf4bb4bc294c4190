//! The running captures: gives the driver its clock, its lock and its threads.

mod rounds;

use crate::driver::{Driver, Host as _};
use crate::error::{Error, Result};
use crate::files::{HANDOVER_SILENCE, Members, Membership, Running};
use crate::links::Links;
use crate::machine::{Decision, Input, Origin, TICK_MS};
use crate::member::successors::{self, Root};
use crate::member::{Database, Directory, Launcher, Registry};
use crate::ownership::Ownership;
use crate::roster::Roster;
use crate::start::Ready;
use crate::supervisor;
use crate::tree::files::OsFiles;
use crate::verdict;
use highwater_base::Lock as _;
use highwater_client::code::{Class, Coded as _};
use highwater_sqlite::capture::{Condition, DirectoryStream};
use std::path::PathBuf;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, Instant};

/// Leaves new databases the time to claim their streams.
const FIRST_REPORT: Duration = Duration::from_secs(2);
/// While files are pending, a new machine waits for this one to notice its start.
const HANDOVER_POLL: Duration = Duration::from_secs(2);
/// How soon a run notices that its adoption is stored. Looking takes no request.
const ADOPTION_POLL: Duration = Duration::from_millis(20);
const SUCCESSOR_POLL: Duration = Duration::from_millis(500);
/// Longer than the repetition of one lost request.
const SLOW_CHECK: Duration = Duration::from_secs(3);
/// A database that is renamed before its logs lingers until they follow.
const RENAME_GAP: Duration = Duration::from_millis(600);

/// The driver's state after its last step.
#[derive(Clone, Default)]
pub(crate) struct View {
    pub asleep: usize,
    pub failure: Option<Error>,
    /// The first path of the directory that may take commits and is not replicated, or else what its record reports.
    pub gap: Option<Condition>,
    /// Why a new database has no capture yet.
    pub postponed: Option<Error>,
    /// Names a database that was deleted while it was open, and is not closed yet.
    pub lingering: Option<Condition>,
    pub has_ended: bool,
}

pub(crate) struct Captures {
    driver: Mutex<Driver<OsFiles, Launcher>>,
    view: Mutex<View>,
    registry: Arc<Registry>,
    directory: Option<Directory>,
    stream: Option<Arc<DirectoryStream>>,
    pub ownerships: Vec<Arc<Ownership>>,
    pub files: Option<Running>,
    pub links: Links,
    roster: Option<Mutex<Roster>>,
    /// When the idle check of `stream` began, while it runs.
    asked_at: Mutex<Option<Instant>>,
    lingering_warning_at: Mutex<Option<Instant>>,
    pursuit_notice: Once,
    started: Instant,
}

impl Captures {
    /// Follows the members until [`Self::close`]. `alarms` is the other end of the launcher's.
    pub fn follow(
        ready: Ready,
        launcher: Launcher,
        links: Links,
        alarms: Receiver<()>,
        release_memory: Option<fn()>,
    ) -> Result<Arc<Self>> {
        let retention = launcher.setup.retention;
        if let Some(tree) = &ready.tree {
            launcher.registry.root.get_or_init(|| Root::at(&tree.root));
        }
        let captures = Arc::new(Self {
            files: ready.files.as_ref().map(Running::new),
            links,
            registry: launcher.registry.clone(),
            directory: launcher.directory.clone(),
            driver: Mutex::new(Driver::new(ready.tree, launcher)),
            view: Mutex::default(),
            asked_at: Mutex::default(),
            lingering_warning_at: Mutex::default(),
            roster: ready.roster.map(Mutex::new),
            stream: ready.stream.map(|stream| ready.ownerships[0].starts.get_or_init(|| Arc::new(stream)).clone()),
            ownerships: ready.ownerships,
            pursuit_notice: Once::new(),
            started: Instant::now(),
        });
        if let Some((roster, record)) = captures.roster.as_ref().zip(ready.record) {
            roster.locked().follow(&record, captures.files.as_ref());
        }
        for database in captures.list() {
            let origin = if database.name.is_in_directory() { Origin::Found } else { Origin::Named };
            captures.step(Input::Joined(database.name.file.clone(), origin, database));
        }
        if let Some((files, opening)) = captures.files.as_ref().zip(ready.files) {
            files.start(opening, captures.clone(), retention)?;
        }
        let (follower, reporter) = (captures.clone(), captures.clone());
        std::thread::Builder::new()
            .name("members".into())
            .spawn(move || follower.follow_members(&alarms))
            .map_err(Error::no_thread)?;
        std::thread::Builder::new()
            .name("reports".into())
            .spawn(move || reporter.follow_streams(release_memory))
            .map_err(Error::no_thread)?;
        Ok(captures)
    }

    pub fn list(&self) -> Vec<Arc<Database>> {
        self.registry.databases.locked().clone()
    }

    /// The members that have left, and may still be sending.
    pub fn list_left(&self) -> Vec<Arc<Database>> {
        self.registry.list_left()
    }

    /// Names a replacement that is not replicated, and is not among these `members` because it was replaced again.
    pub fn overtaken_replacement(&self, members: &[Arc<Database>]) -> Option<Condition> {
        let is_member = |name: &str| members.iter().any(|member| member.name.relative == name);
        self.registry.rotations.overtaken(is_member).map(|name| verdict::of_replacement(&name))
    }

    /// See [`Registry::unrestored`].
    pub fn unrestored(&self) -> &[PathBuf] {
        self.registry.unrestored.get().map_or(&[], Vec::as_slice)
    }

    pub fn is_empty(&self) -> bool {
        self.registry.databases.locked().is_empty()
    }

    /// Whether a new machine has asked this run to stop.
    pub fn has_successor(&self) -> bool {
        self.files.as_ref().is_some_and(Running::has_successor)
    }

    /// After a stop for a new machine, whether that one has still not started when `timeout` is over. An outage or a
    /// signal leaves that open, and is `false`.
    pub fn is_successor_gone(&self, timeout: Duration) -> bool {
        // It waits that long itself if this machine has left a mark.
        let timeout = timeout.saturating_add(HANDOVER_SILENCE);
        note!("waiting up to {} s for the new machine to take over", timeout.as_secs());
        let began = Instant::now();
        while let Some(stream) = self.stream.as_ref().filter(|_| !supervisor::is_stopping()) {
            match (stream.is_taken_over(Duration::ZERO), began.elapsed() >= timeout) {
                (Ok(true), _) | (Err(_), true) => break,
                (Ok(false), true) => return true,
                (_, false) => std::thread::sleep(SUCCESSOR_POLL),
            }
        }
        false
    }

    pub fn view(&self) -> View {
        self.view.locked().clone()
    }

    fn step(&self, input: Input<Arc<Database>>) -> Decision<Arc<Database>> {
        let mut driver = self.driver.locked();
        let revision = driver.machine.revision();
        let precedes_examination = matches!(input, Input::Joined(..));
        if matches!(input, Input::Tick | Input::Responses | Input::Close) {
            self.registry.rotations.begin_examination();
        }
        let decision = driver.step(self.started.elapsed().as_millis() as u64, input);
        if let Some(files) = self.files.as_ref()
            && driver.machine.revision() != revision
        {
            files.barrier().note_departures(&self.registry.departed.locked());
            files.barrier().note_new_members();
        }
        let postponed = driver.machine.postponed().values().next().cloned();
        let lingering = driver.machine.lingering().iter().find_map(|file| driver.machine.members().get(file));
        let lingering = lingering.map(|member| verdict::of_lingering(&member.handle, self.files.is_some()));
        self.warn_of_lingering(lingering.as_ref(), driver.machine.has_ended());
        if let Some(files) = &self.files {
            if driver.machine.failure().is_some() {
                files.note_failure(driver.machine.members().keys());
            }
            files.show_postponed(postponed.as_ref().map(Condition::of).or_else(|| lingering.clone()));
        }
        match &postponed {
            Some(error) if self.view.locked().postponed.is_none() => log!("{error}"),
            // It may have the rows of a replaced database, whose stream must keep them until it has joined.
            Some(_) => {}
            // So may a database that the start has left to the first examination.
            None if precedes_examination => {}
            None => self.registry.rotations.settle(|| self.list()),
        }
        let gap = driver.tree.as_ref().and_then(|tree| tree.gaps().next());
        *self.view.locked() = View {
            asleep: driver.machine.count_asleep(),
            failure: driver.machine.failure().cloned(),
            gap: gap.map(|(path, reason)| verdict::of_gap(path, reason)).or(self
                .registry
                .whole_condition
                .locked()
                .clone()),
            postponed,
            lingering,
            has_ended: driver.machine.has_ended(),
        };
        decision
    }

    /// Warns once, and only if the condition lasts, or outlasts the run. The verdict shows it at once.
    fn warn_of_lingering(&self, lingering: Option<&Condition>, has_ended: bool) {
        let mut warn_at = self.lingering_warning_at.locked();
        if self.view.locked().lingering.as_ref() != lingering {
            *warn_at = Some(Instant::now() + RENAME_GAP);
        }
        if let Some(condition) = lingering
            && warn_at.take_if(|at| has_ended || *at <= Instant::now()).is_some()
        {
            log!("warning: {}", condition.message);
        }
    }

    fn follow_members(&self, alarms: &Receiver<()>) {
        // Named files need attention only when they stop.
        let interval = if self.stream.is_some() { Duration::from_millis(TICK_MS) } else { Duration::MAX };
        while !self.view().has_ended {
            _ = alarms.recv_timeout(interval);
            self.step(Input::Tick);
            self.show_silence();
            self.driver.locked().host.leftovers.remove_due();
            let awake = Vec::from_iter(self.driver.locked().machine.awake().cloned());
            // One step for each, so that responses pass in between.
            for member in awake {
                if let Some(reason) = member.handle.stop_reason() {
                    self.step(Input::Stopped(member, reason));
                } else if member.handle.capture.is_idle() {
                    self.step(Input::Idle(member.file));
                }
            }
        }
    }

    /// Each of many idle databases checks its stream only rarely, so one of them shows that the directory's check hangs.
    fn show_silence(&self) {
        let Some(asked_at) = self.asked_at.locked().filter(|at| at.elapsed() >= SLOW_CHECK) else { return };
        if let Some(database) = self.list().iter().find(|database| database.name.is_in_directory()) {
            database.capture.note_silence(asked_at);
            self.step(Input::Unsettled(database.name.file.clone()));
        } else if let Some(files) = &self.files {
            files.show_silence(true);
        }
    }

    /// Records the end of first uploads. In a directory it also reports the databases, and notices another machine's
    /// start while no response asks for that.
    fn follow_streams(&self, release_memory: Option<fn()>) {
        self.record_for(FIRST_REPORT);
        while self.report() {
            *self.asked_at.locked() = Some(Instant::now());
            let has_responded = self.check_last_start(Duration::ZERO) && self.stream.is_some();
            *self.asked_at.locked() = None;
            if has_responded {
                if let Some(files) = &self.files {
                    files.show_silence(false);
                }
                for database in self.list() {
                    database.capture.retry_if_idle();
                }
                self.record_members(Roster::is_read_due);
            }
            if let Some(files) = &self.files {
                files.check_stream(self.list().iter().any(|database| database.name.is_in_directory()));
            }
            self.record_transfers();
            // For its warning.
            drop(self.links.check());
            if let Some(release_memory) = release_memory {
                release_memory();
            }
            self.await_next_report();
        }
    }

    fn await_next_report(&self) {
        let began = Instant::now();
        while let Some(left) = DirectoryStream::REPORT_INTERVAL.checked_sub(began.elapsed()) {
            self.record_for(if self.files.is_some() { left.min(HANDOVER_POLL) } else { left });
            if let Some(files) = &self.files
                && let Some(id) = files.handover_id()
                && self.ownerships[0].last_record().is_some_and(|record| record.handover == Some(id))
            {
                log!("another machine is starting, and waits for this one's last files");
                files.begin_handover();
                // Not as a failure, so that the databases are followed until the program has ended.
                (self.driver.locked().host.stop_program)();
            }
        }
    }

    /// Records renames and the end of an adoption as they come. Until that end, a restore reports an unfinished one.
    fn record_for(&self, time: Duration) {
        let deadline = Instant::now() + time;
        let left = || deadline.saturating_duration_since(Instant::now());
        while let Some(roster) = self.roster.as_ref().filter(|it| it.locked().awaits_adoption() && !left().is_zero()) {
            let is_stored = roster.locked().has_stored_adoption(self.files.as_ref());
            if is_stored {
                self.record_members(|_| false);
                break;
            }
            self.record_renames_for(left().min(ADOPTION_POLL));
        }
        self.record_renames_for(left());
    }

    fn record_renames_for(&self, time: Duration) {
        let deadline = Instant::now() + time;
        while self.registry.renames.await_work(deadline) {
            // The next turn tries again.
            drop(self.record_renames(Duration::ZERO));
            std::thread::sleep(Duration::from_millis(TICK_MS));
        }
    }

    pub fn record_successors(&self) {
        successors::record_all(&self.registry);
    }

    pub fn record_renames(&self, timeout: Duration) -> Result<()> {
        self.registry.renames.record(&self.ownerships[0], || self.list(), timeout)
    }

    /// Returns `false` once the run ends.
    fn report(&self) -> bool {
        let _reporting = self.registry.reporting.locked();
        if self.view().has_ended {
            return false;
        }
        if let Some(stream) = &self.stream {
            stream.report(self.list().iter().filter(|it| it.name.is_in_directory()).map(|it| &it.capture));
        }
        true
    }

    /// A machine that was fenced leaves the record, and the damage that it names, to its successor.
    pub fn record_members(&self, must_read: fn(&Roster) -> bool) {
        if let Some(roster) = &self.roster
            && self.view().failure.is_none()
        {
            let mut roster = roster.locked();
            let must_read = must_read(&roster);
            roster.update(self.files.as_ref(), must_read);
        }
    }

    /// The disk may be discarded after a stop, so that repairs the damage which a command has just recorded.
    pub fn take_last_findings(&self, databases: &[Arc<Database>]) {
        let is_outage = |cause: Condition| cause.class() == Class::Outage;
        if !databases.iter().filter_map(|it| it.capture.health().cause).any(is_outage) {
            self.record_members(|_| true);
        }
    }

    pub fn record_transfers(&self) {
        for ownership in self.ownerships.iter().filter(|ownership| ownership.has_transfers()) {
            let mut unsent = self.list();
            unsent.retain(|it| {
                Arc::ptr_eq(&it.name.ownership, ownership) && it.capture.health().acknowledged_commit == 0
            });
            ownership.end_transfers_except(&unsent.iter().map(|database| database.name.relative.clone()).collect());
        }
    }

    /// Asks the server, and ends the run if another machine has started on the directory.
    fn check_last_start(&self, timeout: Duration) -> bool {
        match self.stream.as_ref().map(|stream| stream.is_taken_over(timeout)) {
            None | Some(Ok(false)) => return true,
            Some(Ok(true)) if self.view().has_ended => {}
            Some(Ok(true)) => drop(self.step(Input::Failed(Error::TakenOver))),
            // Each of many idle databases checks its stream only rarely. One is enough to show a lasting outage.
            Some(Err(_)) => {
                if let Some(database) = self.list().iter().find(|database| database.name.is_in_directory()) {
                    database.capture.check_contact();
                    self.step(Input::Unsettled(database.name.file.clone()));
                }
            }
        }
        false
    }

    /// The last list, which has every database that the program has created.
    pub fn close(&self) -> Vec<Arc<Database>> {
        self.registry.is_closing.store(true, SeqCst);
        self.step(Input::Close);
        self.driver.locked().host.leftovers.remove_all();
        let _reporting = self.registry.reporting.locked();
        self.list()
    }

    /// After [`Self::close`], waits for the last commits of the members that have left.
    pub fn conclude_ends(&self) {
        self.driver.locked().host.conclude_all();
    }

    /// After [`Self::close`], starts the capture of a database again if its end has found its mirror lost.
    pub fn restart_if_mirror_is_lost(&self, database: &Arc<Database>) -> Result<Option<Arc<Database>>> {
        let host = &mut self.driver.locked().host;
        let is_lost = database.name.is_in_directory() && database.capture.has_lost_mirror() && !host.is_stopping;
        if !is_lost || !host.remove_if_deleted(database) {
            return Ok(None);
        }
        host.await_folders(&[database.name.file.clone()].into());
        let restarted = host.start(&database.name.file);
        self.registry.rotations.settle(|| self.list());
        restarted
    }
}

impl Members for Captures {
    fn refresh(&self) -> Membership {
        // A round begins with the same examination.
        self.step(Input::Responses);
        let driver = self.driver.locked();
        Membership {
            all: self.list(),
            awake: driver.machine.awake().map(|member| member.handle.clone()).collect(),
            departed: std::mem::take(&mut *self.registry.departed.locked()),
            is_failing: driver.machine.failure().is_some_and(|failure| !failure.is_fenced()),
            postponed: driver.machine.postponed().keys().cloned().collect(),
        }
    }

    fn all(&self) -> Vec<Arc<Database>> {
        self.list()
    }

    fn while_unchanged(&self, action: &mut dyn FnMut()) {
        let _driver = self.driver.locked();
        action();
    }

    fn fail(&self, error: Error) {
        if !self.view().has_ended {
            self.step(Input::Failed(error));
        }
    }
}
