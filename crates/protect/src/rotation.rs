//! Orders the uploads of a program that renames or copies a database, and then replaces or empties it.
//!
//! Until that file is replicated, only the old name's stream has its rows. If the new database replaced them first, the
//! loss of the machine would leave confirmed writes under neither name. Nothing shows where a copy has come from, so a
//! replacement waits for every *arrival*: a database under a new name that is not replicated yet. The copy may also have
//! gone into an archive that exists, so it waits for older replacements too, and for the commits that others have had.

use crate::renames::Captured;
use crate::tree::classify::with_suffix;
use highwater_base::Lock as _;
use highwater_client::code::{Class, Coded as _};
use highwater_sqlite::capture::EarlierCommits;
use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// More replacements than this are taken for a restore of their folder, and are not sent one after the other.
const ORDERED_REPLACEMENTS_MAX: usize = 16;
/// How often a replacement looks for the copy of an arrival that is gone. Scratch databases would otherwise keep it waiting for good.
const FOLLOWED_DEPARTURES_MAX: u32 = 2;

/// When a file was last changed. Events order the changes within one tick of the clock. Without any, as at a start, the
/// larger file is more likely the archive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Age {
    changed_at: (i64, i64),
    last_event: u64,
    bytes: Reverse<u64>,
}

impl Age {
    /// It takes the change time, which a copy cannot keep and a rename moves. A commit may have changed only the `-wal`.
    pub fn of(file: &Path) -> Self {
        let of_file = |file: std::fs::Metadata| Self {
            changed_at: (file.ctime(), file.ctime_nsec()),
            last_event: 0,
            bytes: Reverse(file.len()),
        };
        let wal = with_suffix(file, "-wal").metadata().ok().filter(|wal| wal.len() > 0);
        file.metadata().into_iter().chain(wal).map(of_file).max().unwrap_or_default()
    }
}

/// How far the first upload of a name's file is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Upload {
    /// The name has no member. One may be about to join.
    Missing,
    /// With the bytes that it has left to send, as far as they are logged.
    Unsent(u64),
    /// The file has no commit or cannot be captured, which no wait changes.
    Stuck,
    /// The file is replicated, but not a later commit that replaces its rows. With the bytes that are left to send, if those
    /// may hold another database's rows.
    Rewritten(Option<u64>),
    Replicated,
}

/// Which of the uploads before a replacement count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaited {
    All,
    /// Those of the arrivals and the renamed files.
    NewNames,
}

/// The decisions. They do no I/O.
#[derive(Default)]
struct Order {
    /// For each old name, the new name under which its file may not be replicated yet.
    moves: BTreeMap<String, String>,
    arrivals: BTreeSet<String>,
    /// The arrivals that each replacement waits for. `None` until the examination that has found it ends.
    replacements: BTreeMap<String, Option<BTreeSet<String>>>,
    /// The replacements that are not replicated yet, as they were when they joined.
    ages: BTreeMap<String, Age>,
    /// The members that have left since the last examination ended, with the new names of their files.
    departures: BTreeMap<String, Option<String>>,
    /// The ages of the replacements that have left and are still being sent, by the numbers of their departures.
    ending: BTreeMap<u64, Age>,
    departure_count: u64,
    /// For each replacement, how often it has looked for copies.
    followed: BTreeMap<String, u32>,
}

impl Order {
    /// The moves that precede `name`, the last of them first. Files that were swapped have no safe order.
    fn chain(&self, name: &str) -> Vec<&String> {
        let chain = std::iter::successors(self.moves.get(name), |name| self.moves.get(*name));
        let names = Vec::from_iter(chain.take(self.moves.len()));
        if names.iter().any(|awaited| *awaited == name) { Vec::new() } else { names }
    }

    /// The age of a replacement that waits for the older ones. One that a move precedes does not, so no two wait for each other.
    fn waiting_age(&self, name: &str) -> Option<Age> {
        let is_moved_here = || self.ages.keys().any(|other| self.chain(other).iter().any(|moved| *moved == name));
        let waits = || self.ages.len() <= ORDERED_REPLACEMENTS_MAX && !self.arrivals.contains(name) && !is_moved_here();
        self.ages.get(name).copied().filter(|_| waits())
    }

    fn overtaken(&self, is_member: impl Fn(&str) -> bool) -> Option<&String> {
        self.ages.keys().chain(self.replacements.keys()).find(|name| !is_member(name))
    }

    fn older_than(&self, name: &str) -> impl Iterator<Item = &String> {
        let older = |own| self.ages.iter().filter(move |(_, age)| **age < own).map(|(other, _)| other);
        self.waiting_age(name).into_iter().flat_map(older)
    }

    fn join(&mut self, name: &str, is_replacement: bool) {
        self.ages.remove(name);
        self.followed.remove(name);
        // An arrival waits for no other, so that no two wait for each other. It stays one until its stream has a state,
        // because the program may save an archive again before that is sent.
        if is_replacement && !self.arrivals.contains(name) {
            self.replacements.insert(name.to_owned(), None);
        } else {
            self.replacements.remove(name);
            self.arrivals.insert(name.to_owned());
        }
    }

    /// Returns the number of the departure.
    fn leave(&mut self, old: &str, new: Option<String>) -> u64 {
        self.moves.extend(new.clone().map(|new| (old.to_owned(), new)));
        self.departures.insert(old.to_owned(), new);
        self.departure_count += 1;
        self.ending.extend(self.ages.get(old).map(|age| (self.departure_count, *age)));
        self.departure_count
    }

    fn end(&mut self, name: &str, departure: u64, is_stored: bool) {
        self.ending.remove(&departure);
        if is_stored {
            self.arrivals.remove(name);
        }
    }

    fn settle(&mut self, upload: impl Fn(&str) -> Upload) {
        let is_due = |name: &str| matches!(upload(name), Upload::Unsent(_) | Upload::Stuck);
        self.moves.retain(|_, new| is_due(new));
        self.arrivals.retain(|name| is_due(name));
        let is_replacing = |name: &str| is_due(name) || matches!(upload(name), Upload::Rewritten(_));
        self.ages.retain(|name, _| is_replacing(name));
        let departures = std::mem::take(&mut self.departures);
        self.replacements.retain(|name, awaited| {
            let has_left = |name: &String| departures.contains_key(name) || upload(name) == Upload::Missing;
            let left = Vec::from_iter(awaited.iter_mut().flat_map(|names| names.extract_if(.., has_left)));
            let names = awaited.get_or_insert_with(|| self.arrivals.clone());
            // A file that has taken the name of one that was not renamed may be its next save.
            names.extend(left.iter().filter(|old| departures.get(*old).is_some_and(Option::is_none)).cloned());
            names.retain(|name| self.arrivals.contains(name));
            // One that has left may have arrived under another name. Other later arrivals would make the wait endless.
            let new_name =
                |old| departures.get(old)?.as_ref().filter(|new| *new != old && upload(new) != Upload::Missing);
            let followed = self.followed.entry(name.clone()).or_default();
            if left.iter().filter_map(new_name).any(|new| self.arrivals.contains(new)) {
                names.clone_from(&self.arrivals);
            } else if left.iter().any(|old| new_name(old).is_none()) && *followed < FOLLOWED_DEPARTURES_MAX {
                *followed += u32::from(*names != self.arrivals);
                names.clone_from(&self.arrivals);
            }
            is_replacing(name) && !names.is_empty()
        });
        self.followed.retain(|name, _| self.replacements.contains_key(name));
    }

    fn awaited_bytes(&self, name: &str, which: Awaited, upload: impl Fn(&str) -> Upload) -> Option<u64> {
        let bytes = |upload| match upload {
            Upload::Replicated | Upload::Rewritten(_) => None,
            Upload::Unsent(bytes) => Some(bytes),
            Upload::Missing | Upload::Stuck => Some(0),
        };
        let awaited = self.replacements.get(name);
        if awaited.is_some_and(Option::is_none) {
            return Some(0);
        }
        let moved = self.chain(name).into_iter().map_while(|name| bytes(upload(name)));
        // An arrival can turn out to continue a stream, and then follows the moves from its name.
        let is_first = |arrival: &&String| self.chain(arrival).iter().all(|moved| *moved != name);
        let arrivals =
            awaited.into_iter().flatten().flatten().filter(|it| self.arrivals.contains(*it)).filter(is_first);
        let older = self.older_than(name).filter(|_| which == Awaited::All).map(|name| match upload(name) {
            Upload::Rewritten(Some(bytes)) => Upload::Unsent(bytes),
            other => other,
        });
        let arrived = arrivals.map(|name| upload(name)).chain(older);
        let arrived = arrived.filter(|upload| *upload != Upload::Stuck).filter_map(bytes);
        // Those wait for nothing, and the next files of their names are younger.
        let own_age = self.waiting_age(name).filter(|_| which == Awaited::All);
        let is_behind_end = own_age.is_some_and(|own| self.ending.values().any(|age| *age < own));
        moved.chain(arrived).chain(is_behind_end.then_some(0)).reduce(u64::saturating_add)
    }
}

/// The members by their names.
struct Members<M>(BTreeMap<String, Arc<M>>);

impl<M: Captured> Members<M> {
    fn of(members: Vec<Arc<M>>) -> Self {
        Self(members.into_iter().map(|member| (member.relative().to_owned(), member)).collect())
    }

    fn upload(&self, name: &str) -> Upload {
        match self.0.get(name).map(|member| member.capture()) {
            None => Upload::Missing,
            // The file that has taken its name has yet to join.
            Some(capture) if capture.is_file_replicated() && !capture.is_superseded() => {
                let Some(replacement) = capture.unsent_replacement() else { return Upload::Replicated };
                Upload::Rewritten(replacement.may_have_gain.then(|| capture.health().pending_bytes))
            }
            Some(capture) => {
                let health = capture.health();
                // A capture waits out a refusal as it does an outage.
                let may_pass = |class| matches!(class, Class::Outage | Class::Denied | Class::Blocked);
                let is_faulty = health.is_missing || health.cause.is_some_and(|cause| !may_pass(cause.class()));
                // A file that was renamed again shows a fault too, until the next examination.
                if (is_faulty || capture.has_no_commit()) && capture.logged_commit() == 0 && !capture.has_left() {
                    Upload::Stuck
                } else {
                    Upload::Unsent(health.pending_bytes)
                }
            }
        }
    }
}

/// The unsent commits that a member had when some replacements joined. Later ones would make their wait endless.
struct Precedence {
    member: String,
    commits: EarlierCommits,
    replacements: BTreeSet<String>,
}

#[derive(Default)]
struct State {
    order: Order,
    precedences: Vec<Precedence>,
    /// The members whose rows were replaced in place since the last examination began, which may have missed their archives.
    unexamined: BTreeMap<String, Age>,
    /// The number of the last change to the file of each name.
    last_events: BTreeMap<String, u64>,
    event_count: u64,
}

impl State {
    /// Notes the ages of the replacements that have just joined, and the commits that they must follow.
    fn place_replacements<M: Captured>(&mut self, members: &Members<M>) {
        let Order { replacements, ages, .. } = &mut self.order;
        let has_just_joined = |name: &&String| replacements.get(*name).is_some_and(Option::is_none);
        let joined = BTreeSet::from_iter(ages.keys().filter(has_just_joined).cloned());
        if joined.is_empty() {
            return;
        }
        // Only now, because a capture can report an overwrite before an examination has read its event.
        for (name, age) in ages.iter_mut().filter(|(name, _)| joined.contains(*name)) {
            age.last_event = self.last_events.get(name).copied().unwrap_or(0);
        }
        // A database that the command line names has no path in the directory.
        for (name, member) in members.0.iter().filter(|(name, _)| !name.is_empty()) {
            // All its commits wait, so that only the ages keep two from waiting for each other.
            if self.order.ages.contains_key(name) && !member.capture().is_file_replicated() {
                continue;
            }
            let Some(commits) = member.capture().earlier_commits() else { continue };
            let awaited = self.order.chain(name);
            let replacements = joined.iter().filter(|it| *it != name && !awaited.contains(it)).cloned().collect();
            self.precedences.push(Precedence { member: name.clone(), commits, replacements });
        }
    }
}

#[derive(Default)]
pub(crate) struct Rotations(Mutex<State>);

impl Rotations {
    pub fn note_move(&self, old: &str, new: &str) {
        self.0.locked().order.moves.insert(old.to_owned(), new.to_owned());
    }

    /// The files of these names have changed, in this order.
    pub fn note_events<'a>(&self, names: impl Iterator<Item = &'a str>) {
        let state = &mut *self.0.locked();
        for name in names {
            state.event_count += 1;
            state.last_events.insert(name.to_owned(), state.event_count);
        }
    }

    /// `new` is the name that the file of this member has now. [`Self::note_end`] must follow, and gets the result.
    pub fn note_departure(&self, old: &str, new: Option<String>) -> u64 {
        self.0.locked().order.leave(old, new)
    }

    /// That member sends nothing more. `is_stored` says that its stream has a state of its file.
    pub fn note_end(&self, name: &str, departure: u64, is_stored: bool) {
        self.0.locked().order.end(name, departure, is_stored);
    }

    /// The new databases that have something to send.
    pub fn unsent_arrivals<M: Captured>(&self, members: impl FnOnce() -> Vec<Arc<M>>) -> Vec<String> {
        let (arrivals, members) = (self.0.locked().order.arrivals.clone(), LazyCell::new(|| Members::of(members())));
        arrivals.into_iter().filter(|name| matches!(members.upload(name), Upload::Unsent(_))).collect()
    }

    /// Must precede the start of its capture, and [`Self::settle`] must follow.
    pub fn note_join(&self, name: &str, is_replacement: bool) {
        let state = &mut *self.0.locked();
        state.order.join(name, is_replacement);
        // Those were the commits of another capture.
        state.precedences.retain(|it| it.member != name);
    }

    /// Makes a replacement that has just joined wait for all that other databases have had before it.
    pub fn note_age(&self, name: &str, age: Age) {
        self.0.locked().order.ages.insert(name.to_owned(), age);
    }

    /// The same for a member that stays, unless no examination follows.
    pub fn note_overwrite(&self, name: &str, age: Age, is_closing: impl FnOnce() -> bool) {
        let mut state = self.0.locked();
        // Under the lock, so that the last examination cannot begin in between.
        state.unexamined.extend((!is_closing()).then(|| (name.to_owned(), age)));
    }

    /// Precedes each examination. [`Self::settle`] must follow.
    pub fn begin_examination(&self) {
        let state = &mut *self.0.locked();
        for (name, age) in std::mem::take(&mut state.unexamined) {
            // Its stream has its file, even if no examination has seen that.
            state.order.arrivals.remove(&name);
            state.order.join(&name, true);
            state.order.ages.insert(name, age);
        }
    }

    /// Forgets what needs no wait. Every database that has been found must be among the members.
    pub fn settle<M: Captured>(&self, members: impl FnOnce() -> Vec<Arc<M>>) {
        let state = &mut *self.0.locked();
        let Order { moves, arrivals, replacements, ages, departures, .. } = &mut state.order;
        if moves.is_empty() && arrivals.is_empty() && replacements.is_empty() && ages.is_empty() {
            departures.clear();
            return;
        }
        let members = Members::of(members());
        state.place_replacements(&members);
        state.order.settle(|name| members.upload(name));
        state.precedences.retain_mut(|Precedence { member, commits, replacements }| {
            replacements.iter().any(|name| state.order.ages.contains_key(name))
                && members.0.get(member).is_some_and(|member| member.capture().bytes_until(commits).is_some())
        });
    }

    /// A replacement that has left before it was replicated, and whose name has no other capture yet.
    pub fn overtaken(&self, is_member: impl Fn(&str) -> bool) -> Option<String> {
        self.0.locked().order.overtaken(is_member).cloned()
    }

    /// A name sorts after those that it waits for.
    pub fn rank(&self, name: &str) -> impl Ord + use<> {
        let order = &self.0.locked().order;
        let is_replacement = order.replacements.contains_key(name) || order.ages.contains_key(name);
        (order.waiting_age(name), order.chain(name).len(), is_replacement)
    }

    /// The bytes that the uploads before `name` have left to send. `None` once it need not wait.
    pub fn awaited_bytes<M: Captured>(
        &self,
        name: &str,
        which: Awaited,
        members: impl FnOnce() -> Vec<Arc<M>>,
    ) -> Option<u64> {
        // Every replacement polls this, and most wait for no other name.
        let members = LazyCell::new(|| Members::of(members()));
        let State { order, precedences, unexamined, .. } = &mut *self.0.locked();
        if unexamined.contains_key(name) {
            return Some(0);
        }
        // First, because an older replacement that is sent in between would let the commits behind it pass.
        let ordered = order.awaited_bytes(name, which, |name| members.upload(name));
        let unsent = |it: &mut Precedence| {
            // A member that has left may be about to join again, with a copy.
            let Some(capture) = members.0.get(&it.member).map(|member| member.capture()) else { return Some(0) };
            // That may wait for this one, so the ages decide, but only once an examination has noted its own.
            let is_at_own_turn = order.ages.contains_key(&it.member)
                && capture.unsent_replacement().is_some_and(|replacement| replacement.is_next);
            if is_at_own_turn { None } else { capture.bytes_until(&mut it.commits) }
        };
        let precedes = |it: &&mut Precedence| which == Awaited::All && it.replacements.contains(name);
        let earlier = precedences.iter_mut().filter(precedes).filter_map(unsent);
        earlier.chain(ordered).reduce(u64::saturating_add)
    }
}

#[cfg(test)]
mod tests;
