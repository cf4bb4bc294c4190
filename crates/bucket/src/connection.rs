//! What the streams of one bucket share: the store, the key, and the result of the probe.

use crate::error::{Error, Result};
use crate::location::join;
use crate::meter::{Meter, Metered};
use crate::probe::{VersionForm, probe, remove_probe};
use highwater_base::Lock as _;
use highwater_objects::seal::Sealer;
use highwater_objects::{Fault, Objects, Store};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// Failed probes whose objects are deleted later. In a longer outage, the further ones have stored nothing.
const FAILED_PROBES_MAX: usize = 4;
/// With its frame, such an object fits into nginx's default limit of 1 MiB.
const LIMITED_BODY_BYTES: u64 = 1_000 << 10;

pub(crate) type Entropy = Box<dyn Fn() -> u64 + Send + Sync>;

pub(crate) struct Connection {
    pub store: Arc<dyn Store>,
    pub sealer: Sealer,
    pub meter: Arc<Meter>,
    pub warn: fn(&str),
    pub random: Entropy,
    /// Set once the probe has passed.
    form: OnceLock<VersionForm>,
    /// The names of the probes that have failed. Held during a probe, so that no write passes it.
    failed_probes: Mutex<Vec<String>>,
    /// Deletes the probe's objects.
    removal: Mutex<Option<JoinHandle<()>>>,
}

impl Connection {
    pub fn new(store: Arc<dyn Store>, sealer: Sealer, meter: Arc<Meter>, warn: fn(&str), random: Entropy) -> Self {
        Self {
            store,
            sealer,
            meter,
            warn,
            random,
            form: OnceLock::new(),
            failed_probes: Mutex::default(),
            removal: Mutex::default(),
        }
    }

    /// The largest object to write, if a proxy has a limit. Its refusal does not say which.
    pub fn body_bytes_max(&self) -> Option<u64> {
        self.store.has_body_limit().then_some(LIMITED_BODY_BYTES)
    }

    pub fn form(&self) -> VersionForm {
        self.form.get().copied().unwrap_or_default()
    }

    /// Blocks until the requests of `task` have ended.
    pub fn run<T>(&self, timeout: Duration, task: impl AsyncFnOnce(&dyn Objects) -> T) -> T {
        let objects = Metered { objects: self.store.objects(timeout), meter: &self.meter };
        let mut result = None;
        self.store.block_on(Box::pin(async { result = Some(task(&objects).await) }));
        result.expect("the task has ended")
    }

    /// Probes the provider below `prefix`, unless that has succeeded before. Every write needs it.
    pub fn require_conditions(self: &Arc<Self>, prefix: &str, timeout: Duration) -> Result<()> {
        let mut failed = self.failed_probes.locked();
        if self.form.get().is_some() {
            return Ok(());
        }
        let name = join(prefix, &format!("probe-{:016x}", (self.random)()));
        let verdict = match self.run(timeout, async |objects| probe(objects, &name).await) {
            Ok(form) => Ok(form),
            Err(Fault::Unsupported(finding)) => Err(Error::Unsafe { provider: self.store.provider(), finding }),
            Err(fault @ Fault::Denied(_)) => Err(fault.into()),
            Err(fault) => {
                failed.push(name);
                failed.truncate(FAILED_PROBES_MAX);
                return Err(fault.into());
            }
        };
        failed.push(name);
        let names = std::mem::take(&mut *failed);
        if verdict.is_err() {
            drop(self.run(timeout, async |objects| remove_probe(objects, &names).await));
        }
        let form = verdict?;
        self.begin_removal(names, timeout);
        self.form.get_or_init(|| form);
        Ok(())
    }

    /// A claim need not wait for this.
    fn begin_removal(self: &Arc<Self>, names: Vec<String>, timeout: Duration) {
        let this = self.clone();
        let remove = move || {
            if let Err(fault) = this.run(timeout, async |objects| remove_probe(objects, &names).await) {
                (this.warn)(&format!(
                    "cannot delete objects, so the bucket will keep growing while this lasts: {fault}"
                ));
            }
        };
        let thread = if self.store.is_remote() { Builder::new().spawn(remove.clone()).ok() } else { None };
        match thread {
            Some(thread) => *self.removal.locked() = Some(thread),
            None => remove(),
        }
    }

    /// Waits until the probe's objects are deleted.
    pub fn finish(&self) {
        let removal = self.removal.locked().take();
        if let Some(removal) = removal {
            drop(removal.join());
        }
    }
}
