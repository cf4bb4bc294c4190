//! The databases that are being captured. In a directory, they come and go while the program runs.
//!
//! An idle database of a directory *sleeps*: it has no threads, and responses do not wait for it, until the kernel
//! reports a change to one of its files.

use super::agreement::Agreement;
use super::directory::Directory;
use super::named::Named;
use super::report;
use crate::exit;
use anyhow::Result;
use highwater_base::Lock as _;
use highwater_sqlite::capture::{Capture, CaptureError, DirectoryStream, Event, Options, Setup};
use highwater_sqlite::engine::StopCode;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

/// How often a directory is examined if no response asks for it. A program also has this long to finish deleting a
/// database.
const DIRECTORY_POLL: Duration = Duration::from_millis(250);
/// Each of 1,000 sleeping databases is checked about once a minute.
const CHECKS_PER_POLL: usize = 4;
/// Leaves new databases the time to claim their streams.
const FIRST_REPORT: Duration = Duration::from_secs(2);

pub(super) struct Database {
    pub name: Named,
    pub capture: Capture,
    has_stopped: Arc<AtomicBool>,
    /// It was not named on the command line.
    is_in_directory: bool,
}

pub(super) type List = Arc<[Arc<Database>]>;

#[derive(Default)]
struct Lists {
    /// In the order of their starts. Each is either awake or asleep.
    all: Vec<Arc<Database>>,
    awake: List,
    asleep: BTreeMap<PathBuf, Arc<Database>>,
}

pub(super) struct Captures {
    options: Options,
    setup: Setup,
    /// Ends the run.
    stop: Arc<dyn Fn() + Send + Sync>,
    /// Held while the lists change, so that no response passes a database whose event was read, but which is not yet
    /// listed as awake.
    directory: Option<Mutex<Directory>>,
    stream: OnceLock<DirectoryStream>,
    lists: Mutex<Lists>,
    /// Held during a report, so that none follows the close of one of its databases.
    reporting: Mutex<()>,
    /// How many databases the program has created, and how many of them a response has confirmed.
    created: AtomicU64,
    confirmed: AtomicU64,
    /// Why the directory can no longer be followed. No response passes after that.
    failure: Mutex<Option<String>>,
    is_closed: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.locked()
}

impl Captures {
    pub fn new(
        options: Options,
        setup: Setup,
        directory: Option<Directory>,
        stop: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        Self {
            options: Options { report: report::printer(), ..options },
            setup,
            stop: Arc::new(stop),
            directory: directory.map(Mutex::new),
            stream: OnceLock::new(),
            lists: Mutex::default(),
            reporting: Mutex::default(),
            created: AtomicU64::new(0),
            confirmed: AtomicU64::new(0),
            failure: Mutex::new(None),
            is_closed: AtomicBool::new(false),
        }
    }

    pub fn list(&self) -> List {
        lock(&self.lists).all.as_slice().into()
    }

    pub fn is_empty(&self) -> bool {
        lock(&self.lists).all.is_empty()
    }

    pub fn count_asleep(&self) -> usize {
        lock(&self.lists).asleep.len()
    }

    fn awake(&self) -> List {
        lock(&self.lists).awake.clone()
    }

    pub fn failure(&self) -> Option<String> {
        lock(&self.failure).clone()
    }

    /// Starts the named databases, and those of the directory.
    pub fn start(&self, mut named: Vec<Named>) -> Result<()> {
        let Some(mut directory) = self.directory.as_ref().map(lock) else {
            return self.start_all(named, usize::MAX).map(drop);
        };
        let outside = named.len();
        directory.tree.known.extend(named.iter().map(|database| database.file.clone()));
        named.extend(directory.at_start()?);
        let stream = DirectoryStream::new(directory.url(), &self.options).map_err(exit::of(CaptureError::code))?;
        directory.forget(self.start_all(named, outside)?);
        // After the databases, whose starts may be refused, and before the second listing.
        if directory.is_listed
            && let Err(error) = stream.claim()
        {
            eprintln!("highwater: warning: another machine with this directory may not notice this start: {error}");
        }
        self.stream.get_or_init(|| stream);
        let later = directory.after_claims()?;
        directory.forget(self.start_all(later, 0)?);
        Ok(())
    }

    /// No stream is claimed unless every start can go ahead. A refused one would fence the machine that runs them.
    /// The first `outside` are not the directory's. Returns the directory's files that exist neither here nor in their streams.
    fn start_all(&self, named: Vec<Named>, outside: usize) -> Result<Vec<PathBuf>> {
        let files = Vec::from_iter(named.iter().map(|name| name.file.clone()));
        let agreement = Agreement::among(named.len());
        let start = |name: Named, is_in_directory| {
            let Some(voter) = agreement.voter() else { return Ok(None) };
            let (options, has_stopped) = self.options();
            let mut setup = self.setup.clone();
            setup.skips_missing = is_in_directory;
            let started = Capture::start_if(&name.url, &name.file, options, setup, &|| voter.await_all());
            voter.vote(started.is_ok());
            Ok(started?.map(|capture| Database { name, capture, has_stopped, is_in_directory }))
        };
        let results: Vec<Result<_, CaptureError>> = std::thread::scope(|scope| {
            let threads = Vec::from_iter(
                named.into_iter().enumerate().map(|(n, name)| scope.spawn(move || start(name, n >= outside))),
            );
            Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("starting a capture does not panic")))
        });
        let mut failure = None;
        let mut missing = Vec::new();
        for (result, file) in results.into_iter().zip(files) {
            match result {
                Ok(None) => missing.push(file),
                Ok(database) => self.extend(database),
                Err(error) if failure.is_none() => failure = Some(error),
                Err(error) => eprintln!("highwater: {error}"),
            }
        }
        failure.map_or(Ok(missing), |error| Err(exit::of(CaptureError::code)(error)))
    }

    /// The options of one database, and the flag that they set when it stops.
    fn options(&self) -> (Options, Arc<AtomicBool>) {
        let has_stopped = Arc::new(AtomicBool::new(false));
        let (flag, print) = (has_stopped.clone(), self.options.report.clone());
        // In a directory, the program may only be deleting the database.
        let stop = self.directory.is_none().then(|| self.stop.clone());
        let report = move |event| match event {
            Event::Stopped => {
                flag.store(true, Ordering::SeqCst);
                stop.iter().for_each(|stop| stop());
            }
            other => print(other),
        };
        (Options { report: Arc::new(report), ..self.options.clone() }, has_stopped)
    }

    fn extend(&self, database: Option<Database>) {
        let Some(database) = database.map(Arc::new) else { return };
        let mut lists = lock(&self.lists);
        lists.all.push(database.clone());
        lists.awake = lists.awake.iter().cloned().chain([database]).collect();
    }

    /// Follows the directory until [`Self::close`].
    pub fn follow(self: &Arc<Self>) -> Result<()> {
        if self.directory.is_none() {
            return Ok(());
        }
        let (follower, reporter) = (self.clone(), self.clone());
        std::thread::Builder::new().name("directory".into()).spawn(move || follower.follow_files())?;
        std::thread::Builder::new().name("reports".into()).spawn(move || reporter.follow_server())?;
        Ok(())
    }

    fn follow_files(&self) {
        let has_stopped = |database: &Arc<Database>| database.has_stopped.load(Ordering::SeqCst);
        let mut turn = 0;
        while !self.is_closed.load(Ordering::SeqCst) {
            let stopped = self.awake().iter().find(|database| has_stopped(database)).cloned();
            std::thread::sleep(DIRECTORY_POLL);
            let Some(list) = self.refresh(stopped.is_some()) else { return };
            if stopped.is_some_and(|stopped| list.iter().any(|database| Arc::ptr_eq(database, &stopped))) {
                return (self.stop)();
            }
            self.wake_unsettled(&mut turn);
            for database in list.iter().filter(|database| database.is_in_directory && database.capture.is_idle()) {
                self.change(|directory| {
                    self.try_sleep(directory, database);
                    Ok(())
                });
            }
        }
    }

    /// The watch precedes the capture's last look at its files, and no event is read before it is off the list. So each
    /// commit is either in the stream by then, or puts the database back on the list before a response can follow it.
    fn try_sleep(&self, directory: &mut Directory, database: &Arc<Database>) {
        let paths = database.capture.watched_paths();
        // Behind a symbolic link, its events would carry a name that is not the database's.
        if paths[0] == database.name.file && directory.tree.watch(&paths) && database.capture.try_sleep() {
            let mut lists = lock(&self.lists);
            lists.awake = without(&lists.awake, database);
            lists.asleep.insert(database.name.file.clone(), database.clone());
        }
    }

    fn wake<'a>(&self, files: impl IntoIterator<Item = &'a PathBuf>) -> Result<()> {
        let mut lists = lock(&self.lists);
        let woken = Vec::from_iter(files.into_iter().filter_map(|file| lists.asleep.remove(file)));
        if !woken.is_empty() {
            lists.awake = lists.awake.iter().chain(&woken).cloned().collect();
        }
        drop(lists);
        Ok(woken.iter().try_for_each(|database| database.capture.wake())?)
    }

    /// Checks a few sleeping databases. They take turns, so that the cost does not grow with their number.
    fn wake_unsettled(&self, turn: &mut usize) {
        let lists = lock(&self.lists);
        *turn = if *turn + CHECKS_PER_POLL < lists.asleep.len() { *turn + CHECKS_PER_POLL } else { 0 };
        let checked = Vec::from_iter(lists.asleep.values().skip(*turn).take(CHECKS_PER_POLL).cloned());
        drop(lists);
        for database in checked.iter().filter(|database| !database.capture.check_sleep()) {
            self.change(|_| self.wake([&database.name.file]));
        }
    }

    /// Reports the databases, and notices another machine's start while no response asks for that.
    fn follow_server(&self) {
        let Some(stream) = self.stream.get() else { return };
        std::thread::sleep(FIRST_REPORT);
        while self.report(stream) {
            self.is_last_start(Duration::ZERO);
            std::thread::sleep(DirectoryStream::REPORT_INTERVAL);
        }
    }

    /// Returns `false` once the run ends.
    fn report(&self, stream: &DirectoryStream) -> bool {
        let _reporting = lock(&self.reporting);
        if self.is_closed.load(Ordering::SeqCst) {
            return false;
        }
        let list = self.list();
        stream.report(list.iter().filter(|database| database.is_in_directory).map(|database| &database.capture));
        true
    }

    /// Asks the server, and ends the run if another machine has started on the directory.
    fn is_last_start(&self, timeout: Duration) -> bool {
        let Some(stream) = self.stream.get() else { return true };
        let is_taken_over = stream.is_taken_over(timeout).ok();
        if is_taken_over == Some(true) {
            self.fail(format!("{}: another machine has started on this directory's URL", StopCode::Fenced.as_str()));
        }
        is_taken_over == Some(false)
    }

    fn fail(&self, failure: String) {
        lock(&self.failure).get_or_insert(failure);
        (self.stop)();
    }

    /// The last list, which has every database that the program has created.
    pub fn close(&self) -> List {
        self.refresh(true);
        let _directory = self.directory.as_ref().map(lock);
        let _reporting = lock(&self.reporting);
        self.is_closed.store(true, Ordering::SeqCst);
        self.list()
    }

    /// A list with every database that may have unreplicated commits now. `None` if that cannot be known.
    fn refresh(&self, looks_for_deleted: bool) -> Option<List> {
        self.change(|directory| self.update(directory, looks_for_deleted))
    }

    /// Changes the lists, unless the run is ending. Returns the databases that are awake then.
    fn change(&self, change: impl FnOnce(&mut Directory) -> Result<()>) -> Option<List> {
        let Some(mut directory) = self.directory.as_ref().map(lock) else { return Some(self.awake()) };
        if self.is_closed.load(Ordering::SeqCst) || self.failure().is_some() {
            return None;
        }
        if let Err(error) = change(&mut directory) {
            self.fail(format!("{error:#}"));
            return None;
        }
        Some(self.awake())
    }

    fn update(&self, directory: &mut Directory, looks_for_deleted: bool) -> Result<()> {
        let found = directory.tree.changes()?;
        self.wake(&found.touched)?;
        directory.warn_of_hidden(found.hidden);
        // First, because that moves the `-wal` of a renamed database into its file.
        if found.has_removal || looks_for_deleted {
            self.remove_deleted(directory)?;
        }
        for name in directory.add(found.databases)? {
            let (options, has_stopped) = self.options();
            let capture = Capture::start_new(&name.url, &name.file, options, self.setup.clone())?;
            eprintln!("highwater: capturing {} to {}", name.file.display(), name.url);
            self.created.fetch_add(1, Ordering::SeqCst);
            self.extend(Some(Database { name, capture, has_stopped, is_in_directory: true }));
        }
        Ok(())
    }

    /// A database that is deleted is woken by that.
    fn remove_deleted(&self, directory: &mut Directory) -> Result<()> {
        let deleted = Vec::from_iter(self.awake().iter().filter(|database| database.capture.is_deleted()).cloned());
        let _reporting = (!deleted.is_empty()).then(|| lock(&self.reporting));
        for database in deleted {
            let Named { url, file } = &database.name;
            let finished = database.capture.finish_deleted();
            directory.tree.known.remove(file);
            let mut lists = lock(&self.lists);
            lists.awake = without(&lists.awake, &database);
            lists.all.retain(|other| !Arc::ptr_eq(other, &database));
            drop(lists);
            finished?;
            // A start that failed may have left a stream without a database.
            if database.capture.has_existed() {
                eprintln!(
                    "highwater: {} was deleted or renamed. The next start restores it, unless you run `highwater db delete {url}`",
                    file.display()
                );
            }
        }
        Ok(())
    }

    /// Whether [`Self::await_replication`] would return `true` at once. This never waits, and is `false` if in doubt.
    pub fn has_nothing_pending(&self) -> bool {
        self.current_list().is_some_and(|list| list.iter().all(|database| database.capture.has_nothing_pending()))
    }

    /// The databases that are awake, unless the lists need an update or a new database needs its confirmation.
    fn current_list(&self) -> Option<List> {
        let Some(directory) = &self.directory else { return Some(self.awake()) };
        // Held until the list is read. Another thread may have read an event that it has yet to act on.
        let directory = directory.try_lock().ok()?;
        let is_current = !self.is_closed.load(Ordering::SeqCst)
            && self.failure().is_none()
            && directory.tree.is_unchanged()
            && self.confirmed.load(Ordering::SeqCst) >= self.created.load(Ordering::SeqCst);
        is_current.then(|| self.awake())
    }

    /// Waits until the streams have every commit so far. `false` after `timeout` without progress, or a stop.
    pub fn await_replication(&self, timeout: Duration) -> bool {
        let mut created = 0;
        // Counted together with the list, so that the check below follows the upload of each that it confirms.
        let refreshed = self.change(|directory| {
            self.update(directory, false)?;
            created = self.created.load(Ordering::SeqCst);
            Ok(())
        });
        let Some(mut list) = refreshed else { return false };
        while !is_replicated(&list, timeout) {
            // A database that the program has deleted meanwhile needs no confirmation.
            let Some(later) = self.refresh(true) else { return false };
            let all = self.list();
            if list.iter().all(|database| all.iter().any(|other| Arc::ptr_eq(database, other))) {
                return false;
            }
            list = later;
        }
        self.confirm_creations(created, timeout)
    }

    /// A machine that has taken the directory over cannot have claimed a new database, and would run without it.
    fn confirm_creations(&self, created: u64, timeout: Duration) -> bool {
        if self.confirmed.load(Ordering::SeqCst) >= created {
            return true;
        }
        // After a start without the server, only a database shows a machine that started before the server returned.
        let first = lock(&self.lists).all.first().cloned();
        let is_confirmed =
            self.is_last_start(timeout) && first.is_none_or(|first| first.capture.confirm_ownership(timeout));
        if is_confirmed {
            self.confirmed.fetch_max(created, Ordering::SeqCst);
        }
        is_confirmed
    }
}

fn without(list: &[Arc<Database>], database: &Arc<Database>) -> List {
    list.iter().filter(|other| !Arc::ptr_eq(other, database)).cloned().collect()
}

fn is_replicated(list: &[Arc<Database>], timeout: Duration) -> bool {
    // All tickets first, so that the databases replicate at the same time.
    let tickets = Vec::from_iter(list.iter().map(|database| database.capture.ticket()));
    list.iter().zip(tickets).all(|(database, ticket)| database.capture.wait(ticket, timeout))
}
