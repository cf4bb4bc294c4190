//! A standalone PDS on a simulated disk and clock. Its caller runs the writer step by step, without a thread.

use super::swarm::Swarm;
use highwater_base::random::SplitMix;
use highwater_base::{Clock, Millis, Random};
use highwater_disk::{SimDisk, create_directory_durably};
use highwater_host::{Boot, Dependencies, Host, OpenError, Options, Pending, Worker, files};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Wall-clock milliseconds at the start of a run.
const EPOCH_MS: u64 = 1_800_000_000_000;

/// The machine's wall clock and monotonic clock, which agree.
#[derive(Debug)]
pub struct Clocks {
    true_ms: AtomicU64,
}

impl Clocks {
    /// The true time in milliseconds since 1970.
    pub fn true_ms(&self) -> u64 {
        self.true_ms.load(Ordering::Relaxed)
    }

    /// Advances time.
    pub fn pass(&self, ms: u64) {
        self.true_ms.fetch_add(ms, Ordering::Relaxed);
    }
}

impl Clock for Clocks {
    fn wall(&self) -> Millis {
        Millis(self.true_ms())
    }

    fn monotonic(&self) -> u64 {
        self.true_ms()
    }
}

/// A running process.
pub struct Process {
    /// The handle.
    pub host: Host,
    /// Its writer, which the simulation drives.
    pub worker: Worker,
}

/// The server and its machine.
pub struct Server {
    /// Its disk.
    pub disk: SimDisk,
    /// Its clocks.
    pub clocks: Arc<Clocks>,
    /// The process, while it runs.
    pub process: Option<Process>,
    options: Options,
    random: SplitMix,
}

impl Server {
    /// A server that was never started.
    #[must_use]
    pub fn new(swarm: &Swarm, seed: u64) -> Self {
        let options = swarm.options();
        let disk = SimDisk::new(seed);
        if let Some(outside) = options.witness_path.as_ref().and_then(|path| path.parent()) {
            create_directory_durably(&disk, outside).expect("a new disk works");
        }
        Self {
            disk,
            clocks: Arc::new(Clocks { true_ms: AtomicU64::new(EPOCH_MS) }),
            process: None,
            options,
            random: SplitMix::new(seed ^ 0x9d5),
        }
    }

    /// Its options.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// The process's handle, while it runs.
    #[must_use]
    pub fn host(&self) -> Option<&Host> {
        self.process.as_ref().map(|process| &process.host)
    }

    /// Starts the process.
    /// # Errors
    /// [`OpenError`].
    pub fn start(&mut self) -> Result<Boot, OpenError> {
        let dependencies = Dependencies {
            disk: Arc::new(self.disk.clone()),
            clock: Arc::clone(&self.clocks) as Arc<dyn Clock>,
            random: Box::new(SplitMix::new(self.random.next_u64())),
            sealer: None,
        };
        let (host, worker, boot) = Host::open(self.options.clone(), dependencies)?;
        self.process = Some(Process { host, worker });
        Ok(boot)
    }

    /// Shuts down cleanly, committing queued transactions.
    pub fn stop(&mut self) {
        if let Some(Process { host, worker }) = self.process.take() {
            // A failed shutdown shows at the next startup.
            drop(worker.stop());
            drop(host);
        }
        self.disk.crash_process();
    }

    /// Runs the writer.
    pub fn pump(&mut self) {
        if let Some(process) = &mut self.process {
            // Repeat, because background work may queue more transactions.
            for _ in 0..3 {
                process.worker.run_once();
            }
        }
    }

    /// Backs up the stopped server's disk.
    pub fn copy(&mut self) -> SimDisk {
        self.disk.fork(self.random.next_u64())
    }

    /// Restores a backup, keeping the files outside the volume.
    /// # Errors
    /// I/O errors.
    pub fn restore_backup(&mut self, copy: &SimDisk) -> io::Result<()> {
        self.process = None;
        self.disk = restore_volume(&self.disk, copy.fork(self.random.next_u64()), &self.options)?;
        Ok(())
    }
}

/// Copies the external witness (the high-water-mark file that survives a restore) from the lost disk to the restored
/// one.
pub(crate) fn restore_volume(lost: &SimDisk, restored: SimDisk, options: &Options) -> io::Result<SimDisk> {
    restored.set_capacity(None);
    lost.clear_faults();
    if let Some(path) = &options.witness_path {
        match files::read(lost, path)? {
            Some(witness) => files::replace(&restored, path, &witness)?,
            None => files::remove(&restored, path)?,
        }
    }
    Ok(restored)
}

/// Takes a result if it is available.
pub fn take_result<T>(pending: &mut Option<Pending<T>>) -> Option<T> {
    let result = pending.as_mut()?.try_take();
    if result.is_some() {
        *pending = None;
    }
    result
}
