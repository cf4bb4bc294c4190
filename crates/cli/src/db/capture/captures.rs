//! The databases that are being captured. In a directory, they come and go while the program runs.

use super::agreement::Agreement;
use super::directory::Directory;
use super::{Named, report};
use crate::exit;
use anyhow::Result;
use highwater_sqlite::capture::{Capture, CaptureError, Event, Options, Setup};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How often a directory is examined if no response asks for it. A program also has this long to finish deleting a
/// database.
const DIRECTORY_POLL: Duration = Duration::from_millis(250);

pub(super) struct Database {
    pub name: Named,
    pub capture: Capture,
    has_stopped: Arc<AtomicBool>,
    /// The program has created it, and no response has confirmed that yet.
    is_new: AtomicBool,
}

pub(super) type List = Arc<[Arc<Database>]>;

pub(super) struct Captures {
    options: Options,
    setup: Setup,
    /// Ends the run.
    stop: Arc<dyn Fn() + Send + Sync>,
    /// Held while the list changes, so that no response passes a database that is found but not yet listed.
    directory: Option<Mutex<Directory>>,
    list: Mutex<List>,
    /// Why the directory can no longer be followed. No response passes after that.
    failure: Mutex<Option<String>>,
    is_closed: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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
            list: Mutex::new(Arc::new([])),
            failure: Mutex::new(None),
            is_closed: AtomicBool::new(false),
        }
    }

    pub fn list(&self) -> List {
        lock(&self.list).clone()
    }

    pub fn failure(&self) -> Option<String> {
        lock(&self.failure).clone()
    }

    /// Starts the named databases, and those of the directory.
    pub fn start(&self, mut named: Vec<Named>) -> Result<()> {
        let Some(mut directory) = self.directory.as_ref().map(lock) else { return self.start_all(named) };
        directory.tree.known.extend(named.iter().map(|database| database.file.clone()));
        named.extend(directory.at_start()?);
        self.start_all(named)?;
        self.start_all(directory.after_claims()?)
    }

    /// No stream is claimed unless every start can go ahead. A refused one would fence the machine that runs them.
    fn start_all(&self, named: Vec<Named>) -> Result<()> {
        let agreement = Agreement::among(named.len());
        let start = |name: Named| {
            let Some(voter) = agreement.voter() else { return Ok(None) };
            let (options, has_stopped) = self.options();
            let started = Capture::start_if(&name.url, &name.file, options, self.setup.clone(), &|| voter.await_all());
            voter.vote(started.is_ok());
            Ok(started?.map(|capture| Database { name, capture, has_stopped, is_new: false.into() }))
        };
        let results: Vec<Result<_, CaptureError>> = std::thread::scope(|scope| {
            let threads = Vec::from_iter(named.into_iter().map(|name| scope.spawn(|| start(name))));
            Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("starting a capture does not panic")))
        });
        let mut failure = None;
        for result in results {
            match result {
                Ok(database) => self.extend(database),
                Err(error) if failure.is_none() => failure = Some(error),
                Err(error) => eprintln!("highwater: {error}"),
            }
        }
        failure.map_or(Ok(()), |error| Err(exit::of(CaptureError::code)(error)))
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
        let mut list = lock(&self.list);
        *list = list.iter().cloned().chain(database.map(Arc::new)).collect();
    }

    /// Follows the directory until [`Self::close`].
    pub fn follow(self: &Arc<Self>) -> Result<()> {
        if self.directory.is_none() {
            return Ok(());
        }
        let this = self.clone();
        let follow = move || {
            let has_stopped = |database: &Arc<Database>| database.has_stopped.load(Ordering::SeqCst);
            while !this.is_closed.load(Ordering::SeqCst) {
                let stopped = this.list().iter().find(|database| has_stopped(database)).cloned();
                std::thread::sleep(DIRECTORY_POLL);
                let Some(list) = this.refresh(stopped.is_some()) else { return };
                if stopped.is_some_and(|stopped| list.iter().any(|database| Arc::ptr_eq(database, &stopped))) {
                    return (this.stop)();
                }
            }
        };
        std::thread::Builder::new().name("directory".into()).spawn(follow)?;
        Ok(())
    }

    /// The last list, which has every database that the program has created.
    pub fn close(&self) -> List {
        self.refresh(true);
        let _directory = self.directory.as_ref().map(lock);
        self.is_closed.store(true, Ordering::SeqCst);
        self.list()
    }

    /// A list with every database that exists now. `None` if that cannot be known.
    fn refresh(&self, looks_for_deleted: bool) -> Option<List> {
        let Some(mut directory) = self.directory.as_ref().map(lock) else { return Some(self.list()) };
        if self.is_closed.load(Ordering::SeqCst) || self.failure().is_some() {
            return None;
        }
        if let Err(error) = self.update(&mut directory, looks_for_deleted) {
            *lock(&self.failure) = Some(format!("{error:#}"));
            (self.stop)();
            return None;
        }
        Some(self.list())
    }

    fn update(&self, directory: &mut Directory, looks_for_deleted: bool) -> Result<()> {
        let found = directory.tree.changes()?;
        // First, because that moves the `-wal` of a renamed database into its file.
        if found.has_removal || looks_for_deleted {
            self.remove_deleted(directory);
        }
        for name in directory.add(found.databases)? {
            let (options, has_stopped) = self.options();
            let capture = Capture::start_new(&name.url, &name.file, options, self.setup.clone())?;
            eprintln!("highwater: capturing {} to {}", name.file.display(), name.url);
            self.extend(Some(Database { name, capture, has_stopped, is_new: true.into() }));
        }
        Ok(())
    }

    fn remove_deleted(&self, directory: &mut Directory) {
        let (deleted, kept): (Vec<_>, _) =
            self.list().iter().cloned().partition(|database| database.capture.is_deleted());
        for database in deleted {
            let Named { url, file } = &database.name;
            database.capture.finish_deleted();
            directory.tree.known.remove(file);
            eprintln!(
                "highwater: {} was deleted or renamed. The next start restores it, unless you run `highwater db delete {url}`",
                file.display()
            );
        }
        *lock(&self.list) = kept.into();
    }

    /// Waits until the streams have every commit so far. `false` after `timeout` without progress, or a stop.
    pub fn await_replication(&self, timeout: Duration) -> bool {
        let Some(mut list) = self.refresh(false) else { return false };
        while !is_replicated(&list, timeout) {
            // A database that the program has deleted meanwhile needs no confirmation.
            let Some(later) = self.refresh(true) else { return false };
            if list.iter().all(|database| later.iter().any(|other| Arc::ptr_eq(database, other))) {
                return false;
            }
            list = later;
        }
        true
    }
}

fn is_replicated(list: &[Arc<Database>], timeout: Duration) -> bool {
    // All tickets first, so that the databases replicate at the same time.
    let tickets = Vec::from_iter(list.iter().map(|database| database.capture.ticket()));
    if !list.iter().zip(tickets).all(|(database, ticket)| database.capture.wait(ticket, timeout)) {
        return false;
    }
    let new = Vec::from_iter(list.iter().filter(|database| database.is_new.load(Ordering::SeqCst)));
    // A machine that has taken the directory over cannot have claimed a new database, and would run without it.
    if !new.is_empty() && !list[0].capture.confirm_ownership(timeout) {
        return false;
    }
    for database in new {
        database.is_new.store(false, Ordering::SeqCst);
    }
    true
}
