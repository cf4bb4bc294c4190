//! Decides which databases a response waits for, and when a run must end. It does no I/O.
//!
//! A *member* is a database that is being captured. In a directory, members come and go while the program runs. An idle
//! one *sleeps*: it has no threads, and responses do not wait for it, until one of its files changes.
//!
//! A member whose database is deleted, renamed or replaced *leaves* at once, so that an outage delays no other change.
//! It sends its last commits beside the machine, and is then *concluded*.
//!
//! A *round* is a group of responses that the gate holds. It examines the directory, waits for the members that are
//! awake or have left, and, if one of them is new, for proof that no other machine has started.

mod messages;

pub(crate) use messages::{Changes, Decision, Input, Member, Origin, Output, Purpose, Removal, Round, Unlogged};

use crate::config::DATABASES_MAX;
use crate::debts::{Debts, Whereabouts};
use crate::error::Error;
use highwater_base::planted::{Bug, active};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// How often a directory is examined if no response asks for it. A program also has this long to finish deleting a
/// database.
pub(crate) const TICK_MS: u64 = 250;
/// How long a program has to close the last database of its directory after deleting it.
const LAST_CLOSE_MS: u64 = 1_000;
/// How often paths are examined whose changes cause no event.
const RECHECK_MS: u64 = 5_000;
/// Each of 1,000 sleeping databases is checked about once a minute.
const CHECKS_PER_TICK: usize = 4;
/// A few are checked once a second, as often as a database that is awake.
const CHECK_TURNS_MIN: usize = CHECKS_PER_TICK * (1_000 / TICK_MS as usize);

struct Stop {
    at_ms: u64,
    error: Error,
}

pub(crate) struct Machine<H> {
    has_directory: bool,
    members: BTreeMap<PathBuf, Member<H>>,
    /// Each member is in one of these two.
    awake: BTreeSet<PathBuf>,
    asleep: BTreeSet<PathBuf>,
    /// Members that have stopped, perhaps only because the program is deleting them.
    stopped: BTreeMap<PathBuf, Stop>,
    /// The members that lingered at the last examination.
    lingering: BTreeSet<PathBuf>,
    /// The members that have left and are not concluded, the oldest first.
    left: Vec<Member<H>>,
    joined: u64,
    debts: Debts,
    /// How many databases the program has created or renamed, and how many of them a response has confirmed.
    created: u64,
    confirmed: u64,
    /// A member was removed since the last examination, or that was provisional.
    must_examine_again: bool,
    /// The databases of the last examination that have not joined, and why.
    postponed: BTreeMap<PathBuf, Error>,
    check_turn: usize,
    rechecked_at_ms: u64,
    /// Why the program is stopped. No response passes after that.
    failure: Option<Error>,
    /// The directory is no longer followed.
    has_ended: bool,
}

impl<H: Clone> Machine<H> {
    pub fn new(has_directory: bool) -> Self {
        Self {
            has_directory,
            members: BTreeMap::new(),
            awake: BTreeSet::new(),
            asleep: BTreeSet::new(),
            stopped: BTreeMap::new(),
            lingering: BTreeSet::new(),
            left: Vec::new(),
            joined: 0,
            debts: Debts::default(),
            created: 0,
            confirmed: 0,
            must_examine_again: false,
            postponed: BTreeMap::new(),
            check_turn: 0,
            rechecked_at_ms: 0,
            failure: None,
            has_ended: false,
        }
    }

    pub fn members(&self) -> &BTreeMap<PathBuf, Member<H>> {
        &self.members
    }

    pub fn awake(&self) -> impl Iterator<Item = &Member<H>> {
        self.awake.iter().map(|file| &self.members[file])
    }

    /// Changes whenever a member joins or leaves.
    pub fn revision(&self) -> (u64, usize) {
        (self.joined, self.members.len())
    }

    pub fn count_asleep(&self) -> usize {
        self.asleep.len()
    }

    pub fn failure(&self) -> Option<&Error> {
        self.failure.as_ref()
    }

    pub fn postponed(&self) -> &BTreeMap<PathBuf, Error> {
        &self.postponed
    }

    pub fn lingering(&self) -> &BTreeSet<PathBuf> {
        &self.lingering
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether a round needs nothing but an unchanged directory and members without pending commits.
    pub fn may_release_at_once(&self) -> bool {
        self.is_open() && self.confirmed == self.created && self.postponed.is_empty() && self.left.is_empty()
    }

    fn is_open(&self) -> bool {
        self.failure.is_none() && !self.has_ended
    }

    /// `now_ms` is monotonic.
    pub fn step(&mut self, now_ms: u64, input: Input<H>) -> Vec<Output<H>> {
        let outputs = match input {
            Input::Tick if self.is_open() => self.examine(now_ms, Purpose::Tick),
            Input::Close if !self.has_ended => self.examine(now_ms, Purpose::Close),
            Input::Tick | Input::Close => Vec::new(),
            Input::Responses | Input::Replicated(..) | Input::Passed(..) | Input::Owned(..) if !self.is_open() => {
                decide(Decision::Reset)
            }
            Input::Responses => self.examine(now_ms, Purpose::Round),
            Input::Replicated(_, Some(Member { has_left: true, .. })) => decide(Decision::Reset),
            Input::Replicated(round, Some(Member { id, file, .. })) => {
                self.examine(now_ms, Purpose::Retry { round, id, file })
            }
            Input::Passed(round, unlogged) => self.examine(now_ms, Purpose::Trace(round, unlogged)),
            // A rename is recorded with the final end of its old stream, which only its conclusion notes.
            Input::Replicated(round, None) => self.conclude().chain(decide(self.after_replication(round))).collect(),
            Input::Owned(_, false) => decide(Decision::Reset),
            Input::Owned(round, true) => {
                self.confirmed = self.confirmed.max(round.created_at_start);
                decide(Decision::Release)
            }
            Input::Joined(file, origin, handle) => self.join(file, origin, handle),
            Input::Examined(purpose, changes) => self.apply(purpose, changes),
            Input::Outrun(names) => {
                names.iter().for_each(|name| self.debts.lose_track(name));
                self.must_examine_again = true;
                Vec::new()
            }
            Input::Settled(purpose) => self.settle(now_ms, purpose),
            Input::Removed(removal) => self.remove(removal),
            Input::Lingers(file) => {
                self.lingering.insert(file);
                Vec::new()
            }
            Input::Concluded { id, is_stored } => {
                for member in self.left.extract_if(.., |member| member.id == id) {
                    self.debts.note_conclusion(&member.file, id, is_stored);
                }
                Vec::new()
            }
            Input::Vanished => {
                self.must_examine_again = true;
                Vec::new()
            }
            Input::Postponed(file, error) => {
                self.postponed.insert(file, error);
                Vec::new()
            }
            Input::Idle(file) => self.try_sleep(&file),
            Input::Slept(file) => {
                let was_awake = self.awake.remove(&file);
                assert!(was_awake, "only a member that is awake falls asleep");
                self.asleep.insert(file);
                Vec::new()
            }
            Input::Unsettled(_) if self.has_ended => Vec::new(),
            Input::Unsettled(file) => Vec::from_iter(self.wake(file)),
            Input::Stopped(member, error) => self.note_stop(now_ms, member, error),
            Input::Failed(error) => {
                self.has_ended = true;
                self.stop_program(error)
            }
        };
        assert_eq!(self.awake.len() + self.asleep.len(), self.members.len(), "each member is awake or asleep");
        let is_released = outputs.iter().any(|output| matches!(output, Output::Decide(Decision::Release)));
        assert!(self.is_open() || !is_released, "no response passes once the run has failed or ended");
        assert!(self.confirmed <= self.created, "only a database that was created is confirmed");
        outputs
    }

    fn examine(&mut self, now_ms: u64, purpose: Purpose) -> Vec<Output<H>> {
        if !self.has_directory {
            return self.settle(now_ms, purpose);
        }
        let rechecks = matches!(purpose, Purpose::Tick) && now_ms >= self.rechecked_at_ms + RECHECK_MS;
        if rechecks {
            self.rechecked_at_ms = now_ms;
        }
        vec![Output::Examine { purpose, rechecks }]
    }

    fn apply(&mut self, purpose: Purpose, changes: Changes) -> Vec<Output<H>> {
        self.postponed.clear();
        self.must_examine_again |= changes.is_provisional;
        let mut outputs = Vec::new();
        for file in changes.touched {
            outputs.extend(self.wake(file));
        }
        // No event shows the close of a database that was deleted while it was open.
        let has_stopped = !self.lingering.is_empty() || !self.stopped.is_empty();
        self.lingering.clear();
        let may_have_closed =
            has_stopped || matches!(purpose, Purpose::Retry { .. } | Purpose::Trace(..) | Purpose::Close);
        // Before the starts, because a capture folder may have moved with its database.
        if changes.has_removal || may_have_closed || !changes.created.is_empty() {
            outputs.extend(self.awake().cloned().map(Output::RemoveIfDeleted));
        }
        // Most opens only read, so the member gets threads only if it cannot fall asleep again. This follows the removals,
        // because no member may be removed while it sleeps.
        for file in changes.opened {
            if self.wake(file.clone()).is_some() {
                outputs.push(Output::TrySleep(self.members[&file].clone()));
            }
        }
        if !changes.created.is_empty() {
            outputs.push(Output::AwaitFolders(changes.created.clone()));
        }
        outputs.extend(changes.created.into_iter().map(Output::Start));
        // After the starts, because a successor may take over what the end would remove.
        outputs.extend(self.conclude());
        outputs.extend([Output::Verify, Output::Settle(purpose)]);
        outputs
    }

    fn conclude(&self) -> impl Iterator<Item = Output<H>> {
        self.left.iter().cloned().map(Output::Conclude)
    }

    /// Continues after the members have been brought up to date.
    fn settle(&mut self, now_ms: u64, purpose: Purpose) -> Vec<Output<H>> {
        // The member may have been renamed after the examination, and its commits are then under the new name.
        if self.must_examine_again {
            self.must_examine_again = false;
            return self.examine(now_ms, purpose);
        }
        if let Purpose::Trace(round, unlogged) = &purpose {
            self.trace_lingering(unlogged);
            for member in unlogged.possible_copies.iter().filter_map(|file| self.members.get(file)) {
                self.debts.charge(member.id, round.joined);
            }
        }
        if self.postponed.is_empty() {
            let ids = self.members.values().map(|member| member.id);
            self.debts.settle(|file| self.members.get(file).map(|member| member.id), ids);
        }
        match purpose {
            Purpose::Tick => self.tick(now_ms),
            Purpose::Retry { id, file, .. } if self.is_member(id, &file) => decide(Decision::Reset),
            Purpose::Round | Purpose::Retry { .. } | Purpose::Trace(..) if !self.postponed.is_empty() => {
                decide(Decision::AwaitSpace)
            }
            // Of a database that the program has deleted meanwhile, only the commits that were logged are awaited.
            Purpose::Round => self.await_replication(Round {
                created: self.created,
                created_at_start: self.created,
                joined: self.joined,
                copy_searches: 0,
            }),
            Purpose::Retry { round, .. } | Purpose::Trace(round, _) => {
                self.await_replication(Round { created: self.created, ..round })
            }
            Purpose::Close => {
                self.has_ended = true;
                // No stream has the commits of a database that has never joined.
                self.postponed.pop_first().map_or_else(Vec::new, |(_, error)| self.stop_program(error))
            }
        }
    }

    /// A member stays while its file is open, so no removal passes its debt on.
    fn trace_lingering(&mut self, unlogged: &Unlogged) {
        for (id, file) in &unlogged.files {
            if let Some(member) = self.members.get_mut(file).filter(|member| member.id == *id && !member.is_traced) {
                member.is_traced = true;
                self.debts.note_stray(file, *id);
            }
        }
    }

    fn await_replication(&self, round: Round) -> Vec<Output<H>> {
        let awaited = self.awake().filter(|member| self.debts.is_awaited(&member.file, member.id, round.joined));
        decide(Decision::AwaitReplication(round, self.left.iter().chain(awaited).cloned().collect()))
    }

    /// A machine that has taken the directory over cannot have claimed a new database, and would run without it.
    fn after_replication(&self, round: Round) -> Decision<H> {
        if self.confirmed >= round.created {
            return Decision::Release;
        }
        // After a start without the server, only a database shows a machine that started before the server returned.
        let oldest = self.members.values().min_by_key(|member| member.id);
        Decision::AwaitOwnership(round, oldest.cloned())
    }

    fn tick(&mut self, now_ms: u64) -> Vec<Output<H>> {
        // The loss of every database is more likely an accident, and a start restores them.
        let has_other_members = self.lingering.len() < self.members.len();
        for (file, stop) in &mut self.stopped {
            if has_other_members && self.lingering.contains(file) {
                stop.at_ms = now_ms;
            }
        }
        let grace_ms = |file| if self.lingering.contains(file) { LAST_CLOSE_MS } else { TICK_MS };
        if let Some((_, stop)) = self.stopped.iter().find(|(file, stop)| now_ms >= stop.at_ms + grace_ms(*file)) {
            if active(Bug::ProtectForgetsWhyItStopped) {
                return vec![Output::StopProgram];
            }
            return self.stop_program(stop.error.clone());
        }
        // Sleeping members take turns, so that the cost does not grow with their number.
        let next = self.check_turn + CHECKS_PER_TICK;
        self.check_turn = if next < self.asleep.len().max(CHECK_TURNS_MIN) { next } else { 0 };
        let checked = self.asleep.iter().skip(self.check_turn).take(CHECKS_PER_TICK);
        checked.map(|file| Output::CheckSleep(self.members[file].clone())).collect()
    }

    fn is_member(&self, id: u64, file: &PathBuf) -> bool {
        self.members.get(file).is_some_and(|member| member.id == id)
    }

    /// Whether one more database may be started.
    pub fn has_room(&self) -> bool {
        self.members.len() < DATABASES_MAX
    }

    fn join(&mut self, file: PathBuf, origin: Origin, handle: H) -> Vec<Output<H>> {
        self.joined += 1;
        self.created += u64::from(origin == Origin::Created);
        self.awake.insert(file.clone());
        let member = Member { id: self.joined, file: file.clone(), origin, has_left: false, is_traced: false, handle };
        let earlier = self.members.insert(file, member);
        assert!(earlier.is_none(), "a file has one capture");
        Vec::new()
    }

    fn remove(&mut self, Removal { file, last_path, is_rename }: Removal) -> Vec<Output<H>> {
        let was_awake = self.awake.remove(&file);
        let member = self.members.remove(&file).filter(|_| was_awake).expect("a deletion wakes its member");
        let whereabouts = match last_path {
            None => Whereabouts::Unknown,
            Some(path) if path == file => Whereabouts::SameName,
            Some(to) => Whereabouts::Moved { after: self.members.get(&to).map_or(self.joined, |it| it.id), to },
        };
        self.debts.note_removal(&file, member.id, whereabouts);
        self.left.push(Member { has_left: true, ..member });
        self.created += u64::from(is_rename);
        self.stopped.remove(&file);
        self.must_examine_again = true;
        Vec::new()
    }

    fn wake(&mut self, file: PathBuf) -> Option<Output<H>> {
        let file = self.asleep.take(&file)?;
        let member = self.members[&file].clone();
        self.awake.insert(file);
        Some(Output::Wake(member))
    }

    /// A named file may be outside the directory, where nothing would wake it.
    fn try_sleep(&self, file: &PathBuf) -> Vec<Output<H>> {
        let may_sleep = self.is_open() && self.awake.contains(file) && self.members[file].origin != Origin::Named;
        if may_sleep { vec![Output::TrySleep(self.members[file].clone())] } else { Vec::new() }
    }

    fn note_stop(&mut self, now_ms: u64, member: Member<H>, error: Error) -> Vec<Output<H>> {
        if !self.is_open() || !self.is_member(member.id, &member.file) {
            return Vec::new();
        }
        if !self.has_directory {
            return self.stop_program(error);
        }
        self.stopped.entry(member.file).or_insert(Stop { at_ms: now_ms, error });
        Vec::new()
    }

    /// The reason outlives its member, which may count as deleted once the program has closed it.
    fn stop_program(&mut self, reason: Error) -> Vec<Output<H>> {
        self.failure.get_or_insert(reason);
        vec![Output::StopProgram]
    }
}

fn decide<H>(decision: Decision<H>) -> Vec<Output<H>> {
    vec![Output::Decide(decision)]
}
