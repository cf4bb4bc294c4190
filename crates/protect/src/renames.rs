//! Records the databases of a directory that the program has renamed, so that no start brings an old name back.
//!
//! A program that finds such a name again may act on it again, as by restoring the same backup over newer writes. An old
//! name is left out only while its file is replicated under the new one, and its own stream has not changed since. In
//! any doubt it is restored.
//!
//! The names of deleted databases are recorded too, because their capture directories are gone. A start would otherwise
//! take the program's next file of such a name for another application's, and refuse to run.

use crate::config::DATABASES_MAX;
use crate::error::{Error, Result};
use crate::names::stream_url;
use crate::ownership::{Ownership, record_at};
use highwater_base::{Lock as _, Millis};
use highwater_client::code::{Class, Coded as _};
use highwater_parallel::Jobs;
use highwater_sqlite::capture::{Capture, Departure, Options, StreamEnd, WriterRecord};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// A file that no capture has found after this long has left what is protected.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);
/// Each update writes the whole record, so only this many of the latest deletions stay in it.
const DELETED_MAX: usize = 100;
const THREADS_MAX: usize = 16;

/// The entries of a URL's record that still count, among the names that `is_wanted` selects.
/// # Errors
/// A stream could not be examined.
pub fn still_vacated(
    url: &str,
    recorded: &BTreeMap<String, StreamEnd>,
    is_wanted: impl Fn(&str) -> bool,
    options: &Options,
) -> std::result::Result<BTreeMap<String, StreamEnd>, Error> {
    let wanted = Vec::from_iter(recorded.iter().filter(|(name, _)| is_wanted(name)));
    let check = |(name, end): (&String, &StreamEnd)| end.is_current(&stream_url(url, name), options);
    let mut renamed = BTreeMap::new();
    for (is_current, (name, end)) in Jobs::new(THREADS_MAX, wanted.clone()).try_map(check)?.into_iter().zip(wanted) {
        if is_current {
            renamed.insert(name.clone(), *end);
        }
    }
    Ok(renamed)
}

/// The names of the directory at `url` whose databases had been renamed away at `time`.
/// # Errors
/// The record or a stream is unavailable.
pub fn vacated_at(url: &str, time: Millis, options: &Options) -> std::result::Result<BTreeSet<String>, Error> {
    let record = record_at(url, options)?;
    // The present entries too, because a wrong clock can mislead the search for the earlier ones.
    let mut entries = Vec::from_iter(record.read()?.renamed);
    entries.extend(record.renamed_at(time)?);
    entries.retain(|(_, end)| end.recorded_ms <= time.0);
    entries.sort_by(|(one, _), (other, _)| one.cmp(other));
    entries.dedup();
    let check = |(name, end): (String, StreamEnd)| match end.was_last_at(&stream_url(url, &name), time, options) {
        Err(error) if error.class() == Class::Outage => Err(error),
        was_last => Ok(was_last.unwrap_or(false).then_some(name)),
    };
    Ok(Jobs::new(THREADS_MAX, entries).try_map(check)?.into_iter().flatten().collect())
}

/// A database that is being captured.
pub(crate) trait Captured {
    /// The database's path in the directory.
    fn relative(&self) -> &str;
    fn capture(&self) -> &Capture;
}

#[derive(Default)]
struct State {
    /// The databases that have left these names, and when they were last seen. Their new names may not be replicated yet.
    departed: BTreeMap<String, (Departure, Instant)>,
    /// The departures that the record does not mention yet.
    unrecorded: BTreeMap<String, StreamEnd>,
    /// The names that the record may have as renamed. `None` until it has been read.
    recorded: Option<BTreeSet<String>>,
    /// A database has taken one of those.
    has_reused_name: bool,
}

impl State {
    fn may_be_recorded(&self, name: &str) -> bool {
        self.recorded.as_ref().is_none_or(|recorded| recorded.contains(name))
    }

    fn has_work(&self) -> bool {
        self.has_reused_name || !self.departed.is_empty() || !self.unrecorded.is_empty()
    }
}

/// One change of the record.
#[derive(Default)]
struct Update {
    /// Each old name with the end of its stream, and the new name.
    renamed: BTreeMap<String, (StreamEnd, String)>,
    reused: BTreeSet<String>,
    deleted: BTreeMap<String, StreamEnd>,
}

impl Update {
    fn apply(&self, record: &mut WriterRecord, now_ms: u64) {
        let entry = |mut end: StreamEnd| {
            end.recorded_ms = now_ms;
            end
        };
        // A file that returns unchanged adds nothing to its stream, so only this makes a start restore it again.
        record.renamed.retain(|name, _| !self.reused.contains(name));
        record.deleted.extend(self.deleted.iter().map(|(name, end)| (name.clone(), entry(*end))));
        // A start could not have restored more names either.
        let room = DATABASES_MAX.saturating_sub(record.renamed.len());
        for (name, (end, new_name)) in self.renamed.iter().take(room) {
            assert_ne!(name, new_name, "a start would leave out the only name of this database");
            record.deleted.remove(name);
            // A start in an outage repeats the renames of the run before it.
            if !record.renamed.get(name).is_some_and(|recorded| recorded.covers(end)) {
                record.renamed.insert(name.clone(), entry(*end));
            }
        }
        let mut deleted = Vec::from_iter(std::mem::take(&mut record.deleted));
        deleted.sort_by_key(|(_, end)| end.recorded_ms);
        record.deleted.extend(deleted.into_iter().rev().take(DELETED_MAX));
    }
}

#[derive(Default)]
pub(crate) struct Renames {
    state: Mutex<State>,
    has_work: Condvar,
    /// Held during an update, so that a caller returns only once an earlier one is stored.
    updating: Mutex<()>,
}

impl Renames {
    pub fn note_recorded(&self, names: impl IntoIterator<Item = String>) {
        let mut state = self.state.locked();
        // The start may bring such a name back without a commit, and only the record then shows since when.
        state.has_reused_name |= !state.recorded.insert(names.into_iter().collect()).is_empty();
    }

    pub fn note_departure(&self, name: &str, departure: Departure) {
        let departed = &mut self.state.locked().departed;
        departed.remove(name);
        if departure.may_become_rename() {
            departed.insert(name.to_owned(), (departure, Instant::now()));
            self.has_work.notify_all();
        }
    }

    /// For a departure whose name another database has taken. That may leave again before it is logged.
    pub fn note_final_end(&self, name: &str, end: StreamEnd) {
        if let Some((departure, _)) = self.state.locked().departed.get_mut(name).filter(|(it, _)| end.covers(&it.end)) {
            departure.end = end;
        }
    }

    /// The old names of `file` that are not recorded yet.
    pub fn old_names_of(&self, file: &Path) -> BTreeMap<String, StreamEnd> {
        let state = self.state.locked();
        let departures = state.departed.iter().filter(|(_, (departure, _))| departure.leads_to(file));
        departures.map(|(name, (departure, _))| (name.clone(), departure.end)).collect()
    }

    /// Notes a name that holds no file now.
    pub fn note_vacancy(&self, name: &str, end: StreamEnd) {
        self.state.locked().unrecorded.insert(name.to_owned(), end);
        self.has_work.notify_all();
    }

    /// The database must be among the members by now.
    pub fn note_arrival(&self, name: &str) {
        let mut state = self.state.locked();
        state.has_reused_name |= state.may_be_recorded(name);
        self.has_work.notify_all();
    }

    /// Whether a rename may count from any moment on, without a new database that would make a response wait for it.
    pub fn has_late_log(&self) -> bool {
        self.state.locked().departed.values().any(|(departure, _)| departure.has_late_log())
    }

    /// Returns `false` if there is nothing to record until the deadline.
    pub fn await_work(&self, deadline: Instant) -> bool {
        let Some(timeout) = deadline.checked_duration_since(Instant::now()) else { return false };
        let waited = self.has_work.wait_timeout_while(self.state.locked(), timeout, |state| !state.has_work());
        waited.unwrap_or_else(PoisonError::into_inner).0.has_work()
    }

    /// Brings the record up to date. Only an outage is an error, and leaves the work for the next call.
    pub fn record<M: Captured>(
        &self,
        ownership: &Ownership,
        members: impl FnOnce() -> Vec<Arc<M>>,
        timeout: Duration,
    ) -> Result<()> {
        let _updating = self.updating.locked();
        let update = self.plan(members);
        let Update { renamed, reused, deleted } = &update;
        if renamed.is_empty() && reused.is_empty() && deleted.is_empty() {
            return Ok(());
        }
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let stored = ownership.update_record(timeout, |record| update.apply(record, now_ms));
        let mut state = self.state.locked();
        match stored {
            Err(error) if error.is_outage() => {
                state.has_reused_name |= !reused.is_empty();
                return Err(error);
            }
            Err(error) => log!("warning: a start may restore the old names of renamed databases: {error}"),
            Ok(record) => {
                let recorded = BTreeSet::from_iter(record.renamed.into_keys());
                for (old, (_, new)) in renamed.iter().filter(|(old, _)| recorded.contains(*old)) {
                    note!("{old} is replicated as {new} now, so no start restores its old name");
                }
                state.recorded = Some(recorded);
            }
        }
        state.departed.retain(|name, (departure, _)| renamed.get(name).is_none_or(|(end, _)| *end != departure.end));
        state.unrecorded.retain(|name, end| deleted.get(name) != Some(end));
        Ok(())
    }

    fn plan<M: Captured>(&self, members: impl FnOnce() -> Vec<Arc<M>>) -> Update {
        let mut state = self.state.locked();
        let mut update = Update { deleted: state.unrecorded.clone(), ..Update::default() };
        if !state.has_work() {
            return update;
        }
        // Under the lock, so that a later arrival finds its name among the recorded ones.
        let members = members();
        // Examined once, so that a file which returns to its old name is never left out under both.
        let members = Vec::from_iter(members.iter().map(|member| (member, member.capture().is_file_replicated())));
        state.has_reused_name = false;
        for (member, is_replicated) in &members {
            if !state.may_be_recorded(member.relative()) {
                continue;
            }
            // Until it is replicated, the new database needs the entry to continue the stream.
            if *is_replicated {
                update.reused.insert(member.relative().to_owned());
            } else {
                state.has_reused_name = true;
            }
        }
        state.departed.retain(|old, (departure, since)| {
            let follower = members.iter().find(|(member, _)| member.capture().follows(departure));
            if follower.is_some() {
                *since = Instant::now();
            }
            // A new database of that name may leave before it is logged. The stream then still ends with the renamed one.
            if let Some((successor, _)) = members.iter().find(|(member, _)| member.relative() == old) {
                let has_returned = follower.is_some_and(|(member, _)| member.relative() == old);
                return !has_returned && successor.capture().logged_commit() == 0 && since.elapsed() < ARRIVAL_TIMEOUT;
            }
            // Until then, the old name's stream has the only copy.
            if let Some((member, true)) = follower {
                update.renamed.insert(old.clone(), (departure.end, member.relative().to_owned()));
            }
            since.elapsed() < ARRIVAL_TIMEOUT
        });
        if let Some(recorded) = &mut state.recorded {
            recorded.extend(update.renamed.keys().cloned());
        }
        update
    }
}
