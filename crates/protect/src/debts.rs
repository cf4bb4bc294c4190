//! Decides which members a round waits for while the program keeps replacing and renaming its databases. It does no I/O.
//!
//! Members get rising IDs, and a round's *horizon* is the last one at its start. Those members have every commit that
//! precedes its responses. A round that also waited for each later member would never end if they came faster than they
//! are stored. So it waits only for those that have taken over the *debt* of a member that has left:
//!
//! - the next file of its name, if it was replaced;
//! - the member at its new name, if it was renamed;
//! - every later member, if it was deleted or cannot be found, because any of them may be a copy.
//!
//! A debt ends once a member that has joined after it has left a state in that name's stream.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The lowest horizon that a debt concerns, by the ID after which a member can settle it.
type NameDebts = BTreeMap<u64, u64>;

#[derive(Default)]
pub(crate) struct Debts {
    of_names: BTreeMap<PathBuf, NameDebts>,
    /// The lowest horizon for each member that has taken a debt over after it had joined.
    of_members: BTreeMap<u64, u64>,
    /// The same for the files that may be anywhere.
    unplaced: Option<u64>,
}

/// Where the file of a member that has left is, or was when it was deleted.
pub(crate) enum Whereabouts {
    SameName,
    /// Only a member with an ID above `after` is certain to have joined that name since.
    Moved {
        to: PathBuf,
        after: u64,
    },
    Unknown,
}

impl Debts {
    pub fn note_removal(&mut self, file: &Path, id: u64, whereabouts: Whereabouts) {
        let own = self.of_members.remove(&id).unwrap_or(id);
        let debts = self.of_names.entry(file.to_owned()).or_default();
        let all = debts.values().copied().fold(own, u64::min);
        match whereabouts {
            Whereabouts::SameName => add(debts, id, own),
            Whereabouts::Moved { to, after } => {
                // The others may belong to a file that has come to this name since.
                debts.retain(|after, _| *after >= id);
                add(self.of_names.entry(to).or_default(), after, all);
            }
            Whereabouts::Unknown => self.note_unplaced(all),
        }
    }

    /// A file that had come to this name has left it before it has joined.
    pub fn lose_track(&mut self, file: &Path) {
        if let Some(horizon) = self.of_names.get(file).and_then(|debts| debts.values().copied().min()) {
            self.note_unplaced(horizon);
        }
    }

    /// The file of a member that stays has left its name. Any later member may have its commits.
    pub fn note_stray(&mut self, file: &Path, id: u64) {
        self.note_unplaced(self.lowest_horizon(file, id));
    }

    /// Has the rounds from this horizon on wait for a member.
    pub fn charge(&mut self, id: u64, horizon: u64) {
        add(&mut self.of_members, id, horizon);
    }

    fn note_unplaced(&mut self, horizon: u64) {
        self.unplaced = Some(self.unplaced.map_or(horizon, |other| other.min(horizon)));
    }

    /// `is_stored` says that the stream has a state of that member's file.
    pub fn note_conclusion(&mut self, file: &Path, id: u64, is_stored: bool) {
        let Some(debts) = self.of_names.get_mut(file) else { return };
        if is_stored {
            debts.retain(|after, _| *after >= id);
        } else if let Some(before) = debts.range(..id).next_back().map(|(after, _)| *after)
            && let Some(horizon) = debts.remove(&id)
        {
            // The same members settle both now, and debts must not pile up during an outage.
            add(debts, before, horizon);
        }
    }

    /// Every database that has been found must be a member. `ids` are those of all members.
    pub fn settle(&mut self, id_of: impl Fn(&Path) -> Option<u64>, ids: impl Iterator<Item = u64>) {
        for (file, mut debts) in std::mem::take(&mut self.of_names) {
            let Some(id) = id_of(&file) else {
                debts.into_values().for_each(|horizon| self.note_unplaced(horizon));
                continue;
            };
            // No other member has taken its place, so the file that has come to its name is its own.
            for horizon in debts.split_off(&id).into_values() {
                add(&mut self.of_members, id, horizon);
            }
            self.of_names.extend((!debts.is_empty()).then_some((file, debts)));
        }
        if let Some(horizon) = self.unplaced.take() {
            ids.filter(|id| *id > horizon).for_each(|id| add(&mut self.of_members, id, horizon));
        }
    }

    /// Whether a round with this horizon must wait for the member. [`Self::settle`] must precede this.
    pub fn is_awaited(&self, file: &Path, id: u64, horizon: u64) -> bool {
        self.lowest_horizon(file, id) <= horizon
    }

    fn lowest_horizon(&self, file: &Path, id: u64) -> u64 {
        let inherited = self.of_names.get(file).into_iter().flat_map(NameDebts::values).chain(self.of_members.get(&id));
        inherited.copied().fold(id, u64::min)
    }
}

fn add(horizons: &mut BTreeMap<u64, u64>, id: u64, horizon: u64) {
    let lowest = horizons.entry(id).or_insert(horizon);
    *lowest = horizon.min(*lowest);
}
