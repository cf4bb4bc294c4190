//! The simulated bucket, in which any one call can fail, and transfers can take time.

use bytes::Bytes;
use highwater_base::Lock as _;
use highwater_store::cold::ChunkSource;
use highwater_store::{ColdError, ColdTier};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Refuse,
    /// The call takes effect, and its response is lost.
    LoseResponse,
    /// This call and all later ones are never made.
    PowerCut,
}

#[derive(Default)]
pub(super) struct State {
    pub objects: BTreeMap<String, Bytes>,
    pub calls: u64,
    /// The number of the call that fails.
    pub fault: Option<(u64, Fault)>,
    pub is_down: bool,
    /// Whether the next upload of a manifest is refused.
    pub refuses_manifest: bool,
    pub uploads: u64,
    /// The bandwidth, and the time that all transfers have taken at it.
    pub bytes_per_second: Option<u64>,
    pub busy_ms: u64,
    pub deleted_packs: u64,
    /// An object that was written twice.
    pub overwritten: Option<String>,
}

impl State {
    fn transfer(&mut self, bytes: usize) {
        self.busy_ms += self.bytes_per_second.map_or(0, |rate| bytes as u64 * 1_000 / rate);
    }
}

#[derive(Default)]
pub(super) struct Store(Mutex<State>);

impl Store {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.locked()
    }

    /// Its objects, in a bucket without faults.
    pub fn copy(&self) -> Self {
        Self(Mutex::new(State { objects: self.state().objects.clone(), ..State::default() }))
    }

    fn call<T>(&self, act: impl FnOnce(&mut State) -> Result<T, ColdError>) -> Result<T, ColdError> {
        let mut state = self.state();
        let call = state.calls;
        state.calls += 1;
        match state.fault.take_if(|(at, _)| *at == call) {
            None if !state.is_down => return act(&mut state),
            Some((_, Fault::LoseResponse)) => drop(act(&mut state)),
            Some((_, Fault::PowerCut)) => state.is_down = true,
            _ => {}
        }
        Err(ColdError::Unreachable("injected".to_owned()))
    }
}

impl ColdTier for Store {
    fn put(&self, name: &str, bytes: u64, next_chunk: ChunkSource<'_>) -> Result<(), ColdError> {
        let mut object = Vec::new();
        while (object.len() as u64) < bytes {
            object.extend_from_slice(&next_chunk().expect("bytes in memory"));
        }
        self.call(|state| {
            if name.contains("points/") && std::mem::take(&mut state.refuses_manifest) {
                return Err(ColdError::Unreachable("injected".to_owned()));
            }
            state.uploads += 1;
            state.transfer(object.len());
            if state.objects.insert(name.to_owned(), object.into()).is_some() {
                state.overwritten = Some(name.to_owned());
            }
            Ok(())
        })
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError> {
        self.call(|state| {
            let object = state.objects.get(name).ok_or(ColdError::Missing)?;
            let bytes = object.slice(object.len().min(offset as usize)..object.len().min((offset + length) as usize));
            state.transfer(bytes.len());
            Ok(bytes)
        })
    }

    fn delete(&self, name: &str) -> Result<(), ColdError> {
        self.call(|state| {
            if state.objects.remove(name).is_some() && name.contains("packs/") {
                state.deleted_packs += 1;
            }
            Ok(())
        })
    }

    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, ColdError> {
        let prefix = format!("{folder}/");
        let entry =
            |(name, object): (&String, &Bytes)| Some((name.strip_prefix(&prefix)?.to_owned(), object.len() as u64));
        self.call(|state| Ok(state.objects.iter().filter_map(entry).collect()))
    }

    fn place(&self) -> String {
        "s3://simulated".to_owned()
    }
}
