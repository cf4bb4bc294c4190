//! What the streams of one bucket share: the store, the key, and the result of the probe.

use crate::error::{Error, Result};
use crate::location::join;
use crate::meter::{Meter, Metered};
use crate::passed::Passed;
use crate::probe::{VersionForm, probe, remove_probe};
use highwater_base::Lock as _;
use highwater_objects::seal::Sealer;
use highwater_objects::{Fault, Objects, Store};
use std::path::Path;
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
    /// The prefix of a whole probe that has passed, until that is recorded there.
    unrecorded: Mutex<Option<String>>,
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
            unrecorded: Mutex::default(),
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
        let name = self.probe_name(prefix);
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
        if let Err(Error::Unsafe { .. }) = verdict {
            // A provider that loses races would pass the next start's check. Its record may be that of a directory above.
            for folder in Path::new(prefix).ancestors() {
                self.forget_probe(&folder.to_string_lossy(), timeout);
            }
        }
        let form = verdict?;
        self.begin_removal(names, timeout);
        self.form.get_or_init(|| form);
        Ok(())
    }

    fn probe_name(&self, prefix: &str) -> String {
        join(prefix, &format!("probe-{:016x}", (self.random)()))
    }

    /// Like [`Self::require_conditions`] for the URL of a command, which needs no race if it has passed one before.
    pub fn check_conditions(self: &Arc<Self>, prefix: &str, timeout: Duration) -> Result<()> {
        if self.form.get().is_some() {
            return Ok(());
        }
        match self.with_record(prefix, timeout, async |passed| passed.check().await) {
            Ok(Some(form)) => {
                // These objects do not exist, but the attempt shows whether the credentials may delete.
                self.begin_removal(vec![self.probe_name(prefix)], timeout);
                self.form.get_or_init(|| form);
            }
            Err(fault @ Fault::Unavailable(_)) => return Err(fault.into()),
            Ok(None) | Err(_) => {
                self.require_conditions(prefix, timeout)?;
                *self.unrecorded.locked() = Some(prefix.to_owned());
            }
        }
        Ok(())
    }

    /// Records the probe once a stream at or below its prefix is `owned`, so that a start on nothing leaves nothing.
    pub fn record_probe(&self, owned: &str, timeout: Duration) {
        // Held during the requests, so that the process does not exit in between.
        let mut unrecorded = self.unrecorded.locked();
        if let Some(prefix) = unrecorded.take_if(|prefix| Path::new(owned).starts_with(prefix)) {
            // After a failure, the next start runs the whole probe.
            drop(self.with_record(&prefix, timeout, async |passed| passed.record(self.form()).await));
        }
    }

    /// A failure leaves three small objects.
    pub fn forget_probe(&self, prefix: &str, timeout: Duration) {
        drop(self.with_record(prefix, timeout, async |passed| passed.remove().await));
    }

    /// Does nothing for a disk, whose probe is quick.
    fn with_record<T: Default>(
        &self,
        prefix: &str,
        timeout: Duration,
        task: impl AsyncFnOnce(Passed<'_>) -> std::result::Result<T, Fault>,
    ) -> std::result::Result<T, Fault> {
        let Some(endpoint) = self.store.endpoint() else { return Ok(T::default()) };
        self.run(timeout, async |objects| task(Passed { objects, prefix, endpoint }).await)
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
