//! Prepares every database before the program runs, and says what it did.

mod adoption;
mod ahead;
mod checks;
mod clashes;
mod directory;
mod empty;
mod exclusions;
mod missed_paths;
mod moved;
mod outage;
mod pattern_warnings;
mod summary;
mod unfinished;
mod unsent;
mod vacated;

pub(crate) use checks::{Checked, check};

use crate::config::{Catalog, Config};
use crate::error::{Error, Result};
use crate::files::{Handover, Opening};
use crate::member::{Database, Directory, Launch, Launcher, Named};
use crate::ownership::{Nesting, Ownership};
use crate::record::{note_lost_history, report_damaged_database};
use crate::roster::Roster;
use crate::rotation::Age;
use crate::tree::Tree;
use crate::tree::classify::{has_stream, is_database};
use crate::tree::files::OsFiles;
use directory::DirectoryStart;
use highwater_base::Lock as _;
use highwater_client::code::{Code, Coded as _};
use highwater_parallel::Jobs;
use highwater_sqlite::capture::{
    DirectoryStream, PendingStart, Started, WriterRecord, awaits_first_upload, is_unsent_successor, key_flag,
};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use summary::Summary;

/// Each start may restore a database, with its own buffers and connections.
const WORKING_MAX: usize = 16;
/// If a directory has more databases, each gets its threads only once it needs them.
const AWAKE_MAX: usize = 32;

/// What a start leaves to the run, besides the databases in the launcher's registry.
#[derive(Default)]
pub(crate) struct Ready {
    pub tree: Option<Tree<OsFiles>>,
    pub stream: Option<DirectoryStream>,
    pub files: Option<Opening>,
    pub roster: Option<Roster>,
    /// The directory's record. `None` in an outage.
    pub record: Option<WriterRecord>,
    pub ownerships: Vec<Arc<Ownership>>,
}

/// A database that is about to start.
struct Planned {
    name: Named,
    /// Refuses the start if the database is neither here nor in its stream.
    objection: Option<Error>,
    /// The database's stream is known to belong to no other application.
    is_listed: bool,
    /// The database is new, and its stream holds a database that was deleted.
    is_successor: bool,
    /// Its directory is an older copy of the stored one.
    is_outdated: bool,
    /// No other disk has run since its directory has.
    wrote_last: bool,
}

struct Start<'a> {
    config: &'a Config,
    catalog: &'a (dyn Catalog + Sync),
    launcher: &'a Launcher,
    ownerships: &'a [Arc<Ownership>],
    entered: OnceLock<Result<()>>,
    handover: Mutex<Option<Handover>>,
}

/// After an error, the caller finishes the databases that have started.
pub(crate) fn run(
    config: &Config,
    catalog: &(dyn Catalog + Sync),
    launcher: &Launcher,
    checked: Checked,
) -> Result<Ready> {
    let Checked { named, directory, mut tree, ownerships, .. } = checked;
    let start = Start {
        config,
        catalog,
        launcher,
        ownerships: &ownerships,
        entered: OnceLock::new(),
        handover: Mutex::default(),
    };
    let planned = named.into_iter().map(|name| start.plan_named(name)).collect::<Result<_>>()?;
    let mut ready = Ready::default();
    let mut files = None;
    if let Some((directory, tree)) = directory.as_ref().zip(tree.as_mut()) {
        ready = DirectoryStart { start: &start, directory, tree, files: &mut files, stored: BTreeSet::new() }
            .run(planned)?;
    } else {
        start.start_all(planned, |_| Ok(()))?;
        start.enter()?;
    }
    for ownership in &ownerships {
        ownership.has_hung.store(false, Ordering::SeqCst);
    }
    let (found, named): (Vec<_>, Vec<_>) = start.databases().into_iter().partition(|it| it.name.is_in_directory());
    for database in named {
        let ownership = &database.name.ownership;
        announce(&summary::of_file(&database), ownership);
        if database.capture.started() == Started::Empty {
            ownership.check_again_at_claim();
        }
    }
    // After a start in an outage, every database may have yet to join.
    let joins_later = found.is_empty() && files.is_none() && ready.record.is_none();
    if let Some(Directory { ownership, .. }) = directory.filter(|_| !joins_later) {
        announce(&summary::of_directory(&found, files.as_ref(), &ownership.url), &ownership);
    }
    Ok(Ready { tree, files, ownerships, ..ready })
}

fn announce(summary: &Summary, ownership: &Ownership) {
    let earlier = ownership.earlier_host().map(|host| format!(". It takes over from the host {host}"));
    let line = format!("{}{}", summary.text, earlier.unwrap_or_default());
    // `--quiet` must not hide that the data may be elsewhere.
    if summary.is_empty {
        log!("{line}");
    } else {
        note!("{line}");
    }
}

impl Start<'_> {
    fn databases(&self) -> Vec<Arc<Database>> {
        self.launcher.registry.databases.locked().clone()
    }

    fn plan_named(&self, name: Named) -> Result<Planned> {
        let needs_stream = !has_stream(&OsFiles::default(), &name.file);
        let record = name.ownership.check(self.catalog, Nesting::File, needs_stream)?;
        unfinished::refuse_during_move(&name.url, &record, self.config)?;
        let mut objection = None;
        let is_transfer = record.transfers.contains(&name.relative);
        let is_cleared = !is_transfer && name.ownership.ahead.has_litestream_replica.get() == Some(&false);
        if checks::is_absent(&name.file) && !is_cleared {
            objection = empty::objection(self.catalog, self.config, (&name.url, &name.file), is_transfer)?;
        }
        Ok(Planned { name, objection, is_listed: true, is_successor: false, is_outdated: false, wrote_last: false })
    }

    /// Records this start at its URLs, once. A start that is refused must not mark them.
    fn enter(&self) -> Result<()> {
        let enter =
            || self.ownerships.iter().try_for_each(|it| it.enter_at_start()).and_then(|()| self.await_handover());
        self.entered.get_or_init(enter).clone()
    }

    /// Precedes the claim of any database, so that the old machine can send the commits that belong to its last files.
    fn await_handover(&self) -> Result<()> {
        let Some(handover) = self.handover.locked().take() else { return Ok(()) };
        let ownership = &self.ownerships[0];
        let ask = |id| ownership.update_record(self.config.options.timeout, |record| record.handover = Some(id));
        // After a failure, the start reports the files that it lacks.
        handover.await_last_cut(|id| ownership.enter().and_then(|()| ask(id)).is_ok())
    }

    /// No stream is claimed unless every start can go ahead. A refused one would fence the machine that runs them.
    /// `before_claims` runs once that is known.
    fn start_all(
        &self,
        planned: Vec<Planned>,
        before_claims: impl FnOnce(&[&PendingStart]) -> Result<()>,
    ) -> Result<()> {
        let starts_asleep = planned.len() > AWAKE_MAX;
        let successors = Self::find_unsent_successors(&planned);
        let is_refused = AtomicBool::new(false);
        let decided = Jobs::new(WORKING_MAX, planned).map(|it| {
            if is_refused.load(Ordering::SeqCst) {
                return None;
            }
            let decided = self.decide(it, starts_asleep, &successors);
            is_refused.fetch_or(decided.is_err(), Ordering::SeqCst);
            Some(decided)
        });
        let is_refused = is_refused.into_inner();
        let pending = Vec::from_iter(decided.iter().flatten().flatten().map(|(_, pending)| pending));
        let prepared = if is_refused { Ok(()) } else { before_claims(&pending) };
        if !is_refused && prepared.is_ok() {
            unsent::warn_of_split(decided.iter().flatten().flatten());
        }
        let may_claim = || !is_refused && prepared.is_ok() && self.enter().is_ok();
        let results = Jobs::new(WORKING_MAX, decided.into_iter().flatten()).map(|decided| -> Result<_> {
            let (launch, pending) = decided?;
            let capture = pending.claim(&may_claim)?;
            Ok(capture.map(|capture| self.launcher.complete(launch, capture)))
        });
        let mut failure = prepared.err().or(self.entered.get().cloned().and_then(Result::err));
        for result in results {
            match result {
                Ok(database) => self.launcher.registry.databases.locked().extend(database),
                Err(error) if failure.is_none() => failure = Some(error),
                Err(error) => log!("{error}"),
            }
        }
        let refusal = || self.databases().iter().find_map(|database| database.refusal());
        failure.or_else(refusal).map_or(Ok(()), Err)
    }

    /// The files that have taken a database's name in an earlier run, and are not replicated yet.
    fn find_unsent_successors(planned: &[Planned]) -> BTreeSet<PathBuf> {
        let members = planned.iter().map(|it| &it.name).filter(|name| name.is_in_directory());
        members.map(|name| &name.file).filter(|file| is_unsent_successor(file)).cloned().collect()
    }

    fn decide(
        &self,
        planned: Planned,
        starts_asleep: bool,
        successors: &BTreeSet<PathBuf>,
    ) -> Result<(Launch, PendingStart)> {
        let Planned { name, objection, is_listed, is_successor, is_outdated, wrote_last } = planned;
        self.make_room_for_adoption(&name);
        let (launch, mut options, mut setup) = self.launcher.prepare(name, is_listed);
        options.adopt |= is_successor;
        setup.is_outdated = is_outdated;
        setup.wrote_last = wrote_last;
        let name = &launch.name;
        setup.skips_missing = name.is_in_directory() || objection.is_some();
        setup.starts_asleep = name.is_in_directory() && starts_asleep;
        let rotations = &self.launcher.registry.rotations;
        if successors.contains(&name.file) {
            rotations.note_join(&name.relative, true);
            rotations.note_age(&name.relative, Age::of(&name.file));
            setup.replacement_guard.clone_from(&setup.overwrite_guard);
        }
        let pending = PendingStart::decide(&name.url, &name.file, options, setup)
            .map_err(|error| self.advise(name, error.into()))?;
        if pending.exists() {
            let is_transfer = awaits_first_upload(&name.file);
            if is_transfer && name.is_in_directory() && !successors.is_empty() {
                rotations.note_join(&name.relative, false);
            }
            name.ownership.add_database(&name.relative, is_transfer);
            // A rollback of that directory would take it for a later database, and delete it.
            if is_transfer
                && name.ownership.is_named_part()
                && let Err(error) = note_lost_history(&name.url, &self.config.options)
            {
                log!("warning: the directory above cannot record that {} has lost its history: {error}", name.url);
            }
        } else if let Some(objection) = objection {
            // This only removes capture's folder.
            pending.claim(&|| false)?;
            return Err(objection);
        }
        Ok((launch, pending))
    }

    /// Adds the ways on from a stream that cannot be restored.
    fn advise(&self, name: &Named, mut error: Error) -> Error {
        if error.kind() == Code::Damaged
            && let Error::Capture(condition) = &mut error
        {
            condition.message += ". To lose nothing, let the machine that wrote last repair it first";
            if name.is_in_directory() {
                report_damaged_database(&name.ownership.url, &name.relative, &self.config.options);
            } else {
                // Only a directory's writer reads what others have found.
                let verify = format!("highwater db verify PATH{}", key_flag(&name.url));
                condition.message +=
                    &format!(": run `{verify}` there with the path of its file, and keep or start `protect`");
            }
            condition.message += ". Without that machine, restore what is intact, and protect it under a new URL";
            if is_database(&OsFiles::default(), &name.file) {
                condition.message += ". If this is that machine, keep its files, and start with a new URL and --adopt";
            }
        }
        error
    }

    /// For a disk that has the stream's data. It needs `--adopt`, because the last commits may be lost with the root.
    fn rebuild_root(&self, url: &str) {
        let is_rebuilt = self.config.options.adopt && self.catalog.rebuild_root(url);
        if is_rebuilt {
            log!("warning: the lost root of {url} is rebuilt from its other objects");
        }
    }

    /// A bucket that was emptied under its writer keeps that writer's last upload, which blocks a new stream. Only an
    /// intact file may take its place, or the next machine would start empty.
    fn make_room_for_adoption(&self, name: &Named) {
        if !self.config.options.adopt || !is_database(&OsFiles::default(), &name.file) {
            return;
        }
        self.rebuild_root(&name.url);
        let is_abandoned = self.catalog.abandon_remains(&name.url);
        if is_abandoned {
            log!(
                "{}: nothing could be restored from {}, so the file begins a new history there",
                name.file.display(),
                name.url
            );
        }
    }
}
