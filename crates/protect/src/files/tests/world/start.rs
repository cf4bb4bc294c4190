//! Runs a start's decisions at a crash point, on a disk of each kind in the manual's table.

use super::oracle::State;
use super::{Violation, World};
use crate::files::entry::{Attributes, Kind, Stamp, Stat};
use crate::files::local::disk::Scan;
use crate::files::local::journal::Journal;
use crate::files::local::plan::{Action, Finding, LastRun, has_new_zeros, may_be_cut_short, may_follow, origin};
use crate::files::name::Name;
use crate::files::reconcile::Plan;
use crate::files::survey::Survey;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use std::collections::{BTreeMap, BTreeSet};

/// One in this many appends is followed by a start.
const APPENDS_PER_START: u64 = 4;

type Tree = BTreeMap<Name, State>;

pub(super) struct Starts {
    random: SplitMix,
    pub journal: Journal,
    lines: String,
    /// The disk at the last start, with its number of cuts.
    snapshot: Option<(Tree, u64)>,
}

impl Starts {
    pub fn new(seed: u64) -> Self {
        Self {
            random: SplitMix::new(seed.rotate_left(32)),
            journal: Journal::default(),
            lines: String::new(),
            snapshot: None,
        }
    }

    /// Loses the unsynced contents of some files that were never stored.
    fn empty_new_files(&mut self, mut disk: Tree, stored: &Tree) -> Tree {
        for (_, state) in disk.iter_mut().filter(|(name, _)| !stored.contains_key(name)) {
            if let State::File(bytes) = state
                && self.random.below(8) == 0
            {
                bytes.clear();
            }
        }
        disk
    }

    /// Loses unsynced writes of the stored files. Returns the paths that it has harmed.
    fn crash(&mut self, disk: &mut Tree, stored: &Tree) -> BTreeSet<Name> {
        let mut harmed = BTreeSet::new();
        for (name, state) in stored {
            let (State::File(confirmed), Some(State::File(local))) = (state, disk.get_mut(name)) else { continue };
            match self.random.below(8) {
                0 => _ = disk.remove(name),
                1 if !confirmed.is_empty() => local.truncate(confirmed.len() - 1),
                2 => local.fill(0),
                _ => continue,
            }
            harmed.insert(name.clone());
        }
        harmed
    }
}

impl World {
    pub(super) fn check_start(&mut self) {
        if self.is_wiping || self.starts.random.below(APPENDS_PER_START) != 0 {
            return;
        }
        let lines = self.starts.journal.take_lines(|name| !self.paths.contains_key(name));
        self.starts.lines += &lines;
        let local = Tree::from_iter(self.paths.keys().map(|path| (path.clone(), self.local(path))));
        let (stored, cuts) = (self.stored_tree(), self.stored.cuts);
        let own = LastRun {
            writers: vec![0],
            cuts,
            end: Some(0),
            is_same_boot: true,
            is_same_folder: true,
            closed_ms: None,
            claimed: None,
        };
        let rebooted = LastRun { is_same_boot: false, ..own.clone() };
        let snapshot = self.starts.snapshot.replace((local.clone(), cuts));
        let holds = match (self.starts.random.below(5), snapshot) {
            (0, _) => self.start(local.clone(), Some(own)) == (local, true),
            (1, _) => self.start(local, Some(LastRun { writers: vec![1], ..own })) == (stored, false),
            (2, Some((older, cuts))) => self.start(older, Some(LastRun { cuts, ..rebooted })) == (stored, false),
            (3, _) => self.start(Tree::new(), None).0 == stored,
            _ => {
                let local = self.starts.empty_new_files(local, &stored);
                let mut disk = local.clone();
                let harmed = self.starts.crash(&mut disk, &stored);
                let (tree, keeps_rows) = self.start(disk.clone(), Some(rebooted));
                // Nothing tells a file that the program has shortened from one that the crash has.
                let has_shrunk = |name| length(&local[name]) < stored.get(name).map_or(0, length);
                let expected =
                    |name| if harmed.contains(name) || has_shrunk(name) { &stored[name] } else { &local[name] };
                let mut whole = Tree::from_iter(local.keys().map(|name| (name.clone(), expected(name).clone())));
                // A reverted file belongs with the stored version of every other one, and a later one may name a new one.
                let is_new_and_empty =
                    |name, state: &State| !stored.contains_key(name) && *state == State::File(Vec::new());
                if disk.iter().any(|(name, state)| state != expected(name) || is_new_and_empty(name, state)) {
                    let reverted = disk.iter().filter(|(name, state)| stored.get(name).is_some_and(|it| it != *state));
                    let folders = BTreeSet::from_iter(reverted.map(|(name, _)| name.parent()));
                    whole.retain(|name, state| !(self.is_awaited(name, state) && folders.contains(&name.parent())));
                    whole.extend(stored);
                }
                keeps_rows && tree == whole
            }
        };
        self.require(holds, Violation::MixedStart);
    }

    fn is_awaited(&self, name: &Name, state: &State) -> bool {
        matches!(state, State::File(_)) && !self.stored.pending.contains(name)
    }

    /// The tree on which the program runs, and whether its database keeps the commits that were not sent.
    fn start(&self, mut disk: Tree, last: Option<LastRun>) -> (Tree, bool) {
        let stored = self.stored_tree();
        let mut findings = BTreeMap::from_iter(stored.keys().map(|name| (name.clone(), Finding::Missing)));
        for (name, local) in &disk {
            let finding = match (local, stored.get(name)) {
                (_, None) => Finding::Extra,
                (_, Some(stored)) if local == stored => Finding::Same,
                (State::File(bytes), Some(State::File(stored)))
                    if may_follow(&stat(local), &self.stored.entries[name]) && !has_new_zeros(0, bytes, stored) =>
                {
                    Finding::Later
                }
                _ => Finding::OtherContents,
            };
            findings.insert(name.clone(), finding);
        }
        let paths = disk.iter().map(|(name, state)| (name.clone(), stat(state))).collect();
        let mut torn_extras = Vec::from_iter(disk.keys().filter(|name| !stored.contains_key(name)).cloned());
        let unconfirmed_extras =
            torn_extras.iter().filter(|name| self.is_awaited(name, &disk[name])).cloned().collect();
        torn_extras.retain(|name| matches!(&disk[name], State::File(bytes) if may_be_cut_short(bytes.len() as u64)));
        let mut survey = Survey {
            scan: Scan { paths, ..Scan::default() },
            findings,
            torn_extras,
            unconfirmed_extras,
            ..Survey::default()
        };
        let origin = origin(&self.stored, last.as_ref());
        survey.find_deleted(&Journal::decode(&self.starts.lines));
        let plan = Plan::new(survey, origin, &BTreeSet::new());
        for name in plan.with(Action::SetAside).chain(plan.with(Action::Restore)) {
            disk.remove(name);
            disk.extend(stored.get(name).map(|state| (name.clone(), state.clone())));
        }
        (disk, origin.keeps_unsent_commits())
    }
}

fn length(state: &State) -> usize {
    if let State::File(bytes) = state { bytes.len() } else { 0 }
}

/// Every path looks newer than its stored version, which is the worst case for a torn or an outdated one.
fn stat(state: &State) -> Stat {
    Stat {
        kind: if *state == State::Folder { Kind::Directory } else { Kind::File },
        attributes: Attributes { modified_ns: 1, ..Attributes::default() },
        stamp: Stamp { bytes: length(state) as u64, ..Stamp::default() },
    }
}
