//! The stream machine together with its store.

use crate::runtime::load::Load;
use crate::runtime::replay::{Changes, StateMachine};
use bytes::Bytes;
use highwater_consensus::Entry;
use highwater_store::{Found, Keep, Opening, Residence, Store, Visited};
use highwater_stream::{Command, Loading, Machine};
use highwater_wal::Location;
use std::collections::BTreeSet;

/// Records that eviction examines per turn, which takes a few hundred microseconds.
const LOOKS_MAX: u64 = 1_024;

/// The streams of one group.
pub(crate) struct StreamState {
    pub machine: Machine,
    pub hot_bytes_max: u64,
}

impl StreamState {
    /// Loads a checkpoint. Streams stay in memory up to two thirds of `hot_bytes_max`; the rest are loaded on demand.
    pub fn load(meta: Bytes, opening: Opening, hot_bytes_max: u64) -> Result<(Self, Store), String> {
        let unreadable = |error| format!("its checkpoint is corrupt: {error}");
        let unopened = |error| format!("cannot open its store: {error}");
        let mut loading = Loading::new(highwater_stream::Options::default());
        let mut visit = |visited: Visited| {
            let Visited { key, state, .. } = visited;
            // Name records are loaded after their streams, and stay in memory with them.
            let named = highwater_stream::links(key, &state);
            let keep = if named.is_empty() {
                loading.resident_bytes() < hot_bytes_max / 3 * 2
            } else {
                named.iter().any(|object| loading.holds(*object))
            };
            loading.take(key, state, keep).map_err(|error| format!("a corrupt record: {error}"))?;
            Ok(if keep { Keep::Resident } else { Keep::Stored })
        };
        let store = opening.load(&mut visit).map_err(unopened)?;
        let machine = loading.finish(meta).map_err(unreadable)?;
        Ok((Self { machine, hot_bytes_max }, store))
    }
}

impl StateMachine for StreamState {
    fn replay(&mut self, entry: &Entry, location: Location, store: &mut Store) -> Result<(), String> {
        let (command, machine) = (command(entry)?, &mut self.machine);
        while let missing = machine.missing(&command, &|key| is_stored(store, key))
            && !missing.is_empty()
        {
            let found = lookup(missing, store).run().map_err(|error| format!("cannot read its index: {error}"))?;
            admit(machine, store, found)?;
        }
        keep(&command, &machine.apply(&command), location, store);
        if resident_bytes(machine, store) > self.hot_bytes_max {
            evict(machine, store, self.hot_bytes_max, &BTreeSet::new());
        }
        Ok(())
    }

    fn checkpoint(&mut self) -> Changes {
        let changed = self.machine.take_changed();
        (self.machine.meta(), changed)
    }
}

pub(super) fn command(entry: &Entry) -> Result<Command, String> {
    Command::decode(entry.data()).map_err(|error| format!("entry {} is not a valid command: {error}", entry.index))
}

pub(super) fn lookup(keys: Vec<u64>, store: &Store) -> Load {
    Load { keys, lookup: store.lookup(), links: |key, state| highwater_stream::links(key, state) }
}

/// Whether an object is on disk but not cached.
pub(super) fn is_stored(store: &Store, key: u64) -> bool {
    store.residence(key) == Residence::Stored
}

/// Adds a lookup's results to the machine and the store.
/// # Errors
/// If a record is invalid.
pub(super) fn admit(streams: &mut Machine, store: &mut Store, found: Vec<Found>) -> Result<(), String> {
    for found in found.iter().filter(|found| store.admit(found)) {
        let Some(state) = found.state() else { continue };
        let admitted = streams.admit(found.key(), state.clone());
        admitted.map_err(|error| format!("its index holds a corrupt record: {error}"))?;
    }
    Ok(())
}

/// Evicts streams until they and their block locations fit into `bytes_max`. Examines at most [`LOOKS_MAX`] records,
/// and skips the keys in `held`.
pub(super) fn evict(
    streams: &mut Machine,
    store: &mut Store,
    bytes_max: u64,
    held: &BTreeSet<u64>,
) -> highwater_stream::Swept {
    let (of_machine, of_store) = (streams.resident().bytes, store.resident().1);
    // Shrink both proportionally. Leave an eighth free, so that not every load causes an eviction.
    let share =
        u128::from(bytes_max - bytes_max / 8) * u128::from(of_machine) / u128::from(of_machine + of_store).max(1);
    streams
        .evict(u64::try_from(share).unwrap_or(u64::MAX), LOOKS_MAX, &mut |key| !held.contains(&key) && store.evict(key))
}

/// Approximate memory used by streams and their block locations.
pub(super) fn resident_bytes(streams: &Machine, store: &Store) -> u64 {
    streams.resident().bytes + store.resident().1
}

/// Applies a command's effects to the store.
pub(super) fn keep(
    command: &highwater_stream::Command,
    applied: &highwater_stream::Applied,
    location: Location,
    store: &mut Store,
) {
    use highwater_stream::Effect;
    let within = command.body_range(location.length);
    for effect in &applied.effects {
        let within = within.clone();
        match *effect {
            Effect::Created { object, length } | Effect::Part { object, length } if length > 0 => {
                store.append(object, 0, location, within);
            }
            Effect::Append { object, start, length, .. } if length > 0 => {
                store.append(object, start.0, location, within);
            }
            // The store must distinguish new objects from those that are on disk but not cached.
            Effect::Created { object, .. } | Effect::Part { object, .. } => store.create(object),
            Effect::Removed { object } | Effect::PartRemoved { object } => store.remove(object),
            Effect::Retained { object, offset } => store.release_front(object, offset.0),
            Effect::Append { .. }
            | Effect::Published { .. }
            | Effect::Touched { .. }
            | Effect::HistoryBegun
            | Effect::Hidden
            | Effect::Led => {}
        }
    }
}
