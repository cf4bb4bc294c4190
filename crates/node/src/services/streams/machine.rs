//! Connects the stream state machine to its store: loads checkpoints, applies commands' effects, and loads and evicts
//! cached streams.

use crate::runtime::error::PartitionError;
use crate::runtime::load::Load;
use crate::runtime::meta::Meta;
use crate::runtime::replay::{Changes, StateMachine};
use bytes::Bytes;
use highwater_base::Millis;
use highwater_consensus::Entry;
use highwater_store::{Found, Keep, LogError, LogSource, Opening, Residence, Store, Visited};
use highwater_stream::{Command, Effect, Loading, Machine, Operation};
use highwater_wal::Location;

/// Records that eviction examines per turn, which takes a few hundred microseconds.
const EVICTION_SCAN_MAX: u64 = 1_024;

/// The streams of one group.
pub(crate) struct StreamState {
    pub machine: Machine,
    pub hot_bytes_max: u64,
}

impl StreamState {
    /// Loads a checkpoint. Streams stay in memory up to two thirds of `hot_bytes_max`; the rest are loaded on demand.
    pub fn load(meta: Bytes, opening: Opening, hot_bytes_max: u64) -> Result<(Self, Store), PartitionError> {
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
        let store = opening.load(&mut visit)?;
        let machine = loading.finish(meta).map_err(PartitionError::CorruptCheckpoint)?;
        Ok((Self { machine, hot_bytes_max }, store))
    }
}

impl StateMachine for StreamState {
    fn replay(&mut self, entry: &Entry, location: Location, store: &mut Store) -> Result<(), PartitionError> {
        let command = command(entry)?;
        let machine = &mut self.machine;
        while let missing = machine.missing(&command, &|key| is_stored(store, key))
            && !missing.is_empty()
        {
            let found = lookup(missing, store).run()?;
            admit(machine, store, found)?;
        }
        let applied = machine.apply(&command);
        apply_effects(&command, &applied, location, store);
        if budgeted_bytes(machine, store) > self.hot_bytes_max {
            evict(machine, store, self.hot_bytes_max);
        }
        Ok(())
    }

    fn checkpoint(&mut self) -> Changes {
        let changed = self.machine.take_changed();
        (self.machine.meta(), changed)
    }
}

/// Deletes streams from the checkpoint of a store that has no log yet.
pub(crate) fn delete_offline(opening: Opening, paths: &[&str]) -> Result<(), PartitionError> {
    struct NoLog;
    impl LogSource for NoLog {
        fn read(&self, _: Location) -> Result<Bytes, LogError> {
            Err(LogError::Failed("there is no log".to_owned()))
        }
    }
    let (applied, stored) = (opening.applied(), opening.meta().clone());
    let meta = Meta::decode(stored.clone()).map_err(PartitionError::CorruptCheckpoint)?;
    let (StreamState { mut machine, .. }, mut store) = StreamState::load(meta.machine, opening, u64::MAX)?;
    for path in paths {
        let operation = Operation::Delete { incarnation: None };
        for effect in machine.apply(&Command { at: Millis(0), path: (*path).to_owned(), operation }).effects {
            release(&effect, &mut store);
        }
    }
    let done = store.begin_checkpoint(applied, stored, machine.take_changed()).run(&NoLog);
    drop(store.finish_checkpoint(done.map_err(|error| PartitionError::WriteCheckpoint(Box::new(error)))?));
    Ok(())
}

pub(super) fn command(entry: &Entry) -> Result<Command, PartitionError> {
    Command::decode(entry.data()).map_err(|source| PartitionError::InvalidCommand { index: entry.index, source })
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
pub(super) fn admit(streams: &mut Machine, store: &mut Store, found: Vec<Found>) -> Result<(), PartitionError> {
    for found in &found {
        if !store.admit(found) {
            continue;
        }
        let Some(state) = found.state() else { continue };
        streams.admit(found.key(), state.clone()).map_err(PartitionError::CorruptIndexRecord)?;
    }
    Ok(())
}

/// Evicts streams until they and their block locations fit into `bytes_max`. Examines at most [`EVICTION_SCAN_MAX`] records.
pub(super) fn evict(streams: &mut Machine, store: &mut Store, bytes_max: u64) -> highwater_stream::Swept {
    let machine_bytes = streams.resident().bytes - streams.pinned_bytes();
    let (_, store_bytes) = store.resident();
    // Shrink both proportionally. Leave an eighth free, so that not every load causes an eviction.
    let target_bytes = u128::from(bytes_max - bytes_max / 8);
    let machine_target = target_bytes * u128::from(machine_bytes) / u128::from(machine_bytes + store_bytes).max(1);
    let machine_target = u64::try_from(machine_target).unwrap_or(u64::MAX);
    streams.evict(machine_target, EVICTION_SCAN_MAX, &mut |key| store.evict(key))
}

/// Approximate memory used by streams and their block locations.
pub(super) fn resident_bytes(streams: &Machine, store: &Store) -> u64 {
    streams.resident().bytes + store.resident().1
}

/// The part of [`resident_bytes`] that counts against the budget.
pub(super) fn budgeted_bytes(streams: &Machine, store: &Store) -> u64 {
    resident_bytes(streams, store) - streams.pinned_bytes()
}

/// Applies a command's effects to the store.
pub(super) fn apply_effects(
    command: &highwater_stream::Command,
    applied: &highwater_stream::Applied,
    location: Location,
    store: &mut Store,
) {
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
            _ => release(effect, store),
        }
    }
}

/// Applies an effect that frees bytes.
fn release(effect: &Effect, store: &mut Store) {
    match *effect {
        Effect::Removed { object } | Effect::PartRemoved { object } => store.remove(object),
        Effect::Retained { object, offset } => store.release_prefix(object, offset.0),
        Effect::Unneeded { object, start, end } => store.release_range(object, start.0..end.0),
        Effect::Created { .. }
        | Effect::Part { .. }
        | Effect::Append { .. }
        | Effect::Published { .. }
        | Effect::Touched { .. }
        | Effect::HistoryBegun
        | Effect::Hidden
        | Effect::Led => {}
    }
}
