//! The buckets and streams that a process has open, and the thread that does their background work.

use crate::backend::Handle;
use crate::connection::Connection;
use crate::error::{Error, Result};
use crate::litestream;
use crate::location::StreamLocation;
use crate::meter::Meter;
use crate::protocol::Found;
use crate::protocol::Inventory;
use crate::stream::Stream;
use highwater_base::{Lock as _, Random as _};
use highwater_client::backend::{self, Backend};
use highwater_client::exchange::PROGRESS_TIMEOUT;
use highwater_disk::SystemRandom;
use highwater_objects::seal::{Key, Sealer};
use highwater_objects::{FileSystem, Scheme, Store};
use highwater_parallel::Jobs;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, Instant};

const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// At exit: the timeout of a request, and the streams whose ends are recorded at a time.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);
const FINISH_THREADS: usize = 16;

/// How a process uses buckets.
pub struct Settings {
    /// The key that encrypts every object, and its file.
    pub key: Option<(Key, PathBuf)>,
    /// The least time between two appends to a stream while a caller waits for them.
    pub interval: Duration,
    /// Opens `s3://NAME`, `gs://NAME` or `az://NAME` without sending a request, or says which setting is wrong.
    pub open_s3: fn(&str) -> std::result::Result<Arc<dyn Store>, String>,
    /// Shows a line to the operator.
    pub warn: fn(&str),
}

/// A process's access to buckets.
pub struct Buckets {
    settings: Settings,
    meter: Arc<Meter>,
    connections: Mutex<BTreeMap<String, Arc<Connection>>>,
    /// The prefixes that have their own key.
    rekeyed: Mutex<Vec<(StreamLocation, Arc<Connection>)>>,
    /// All handles on a stream share what the process remembers of it.
    streams: Arc<Mutex<BTreeMap<StreamLocation, Arc<Stream>>>>,
    has_upkeep: AtomicBool,
    upkeep_warning: Once,
    allows_bursts: AtomicBool,
}

impl Buckets {
    /// Makes the URLs of buckets and directories stream URLs in this process.
    #[must_use]
    pub fn install(settings: Settings) -> &'static Self {
        let (meter, connections, rekeyed, streams, allows_bursts) = Default::default();
        let buckets: &'static Self = Box::leak(Box::new(Self {
            settings,
            meter,
            connections,
            rekeyed,
            streams,
            has_upkeep: AtomicBool::new(false),
            upkeep_warning: Once::new(),
            allows_bursts,
        }));
        backend::install(buckets);
        buckets
    }

    /// The result of this process's first [`Self::install`].
    #[must_use]
    pub fn installed() -> Option<&'static Self> {
        backend::installed()?.as_any()?.downcast_ref()
    }

    /// Makes the interval an average over each minute, for the streams that are opened afterwards.
    pub fn allow_bursts(&self) {
        self.allows_bursts.store(true, Ordering::Relaxed);
    }

    fn connection(&self, bucket: &str) -> Result<Arc<Connection>> {
        let mut connections = self.connections.locked();
        let entry = match connections.entry(bucket.to_owned()) {
            Entry::Occupied(entry) => return Ok(entry.get().clone()),
            Entry::Vacant(entry) => entry,
        };
        let key = self.settings.key.as_ref().map(|(key, _)| key.clone());
        Ok(entry.insert(self.connect(bucket, key)?).clone())
    }

    fn connect(&self, bucket: &str, key: Option<Key>) -> Result<Arc<Connection>> {
        let store: Arc<dyn Store> = match Scheme::of(bucket) {
            Some(Scheme::File) => Arc::new(FileSystem),
            _ => (self.settings.open_s3)(bucket).map_err(Error::Setup)?,
        };
        let sealer = Sealer::new(key);
        let random = Box::new(|| SystemRandom.next_u64());
        let connection = Connection::new(store, sealer, self.meter.clone(), self.settings.warn, random);
        Ok(Arc::new(connection))
    }

    /// Gives the streams at and below `url` their own key. It must precede their first use.
    /// # Errors
    /// The URL or the connection settings are wrong.
    pub fn use_key_below(&self, url: &str, key: Key) -> Result<()> {
        let location = StreamLocation::parse(url)?;
        let connection = self.connect(&location.bucket, Some(key))?;
        self.rekeyed.locked().push((location, connection));
        Ok(())
    }

    fn stream(&self, url: &str) -> Result<Arc<Stream>> {
        let location = StreamLocation::parse(url)?;
        let is_above =
            |it: &StreamLocation| it.bucket == location.bucket && Path::new(&location.prefix).starts_with(&it.prefix);
        let rekeyed =
            self.rekeyed.locked().iter().find(|(it, _)| is_above(it)).map(|(_, connection)| connection.clone());
        let connection = rekeyed.map_or_else(|| self.connection(&location.bucket), Ok)?;
        let prefix = location.prefix.clone();
        Ok(self
            .streams
            .locked()
            .entry(location)
            .or_insert_with(|| Arc::new(Stream::new(url, connection, prefix)))
            .clone())
    }

    /// Does nothing if the thread runs.
    fn start_upkeep(&self) {
        if self.has_upkeep.swap(true, Ordering::Relaxed) {
            return;
        }
        let streams = self.streams.clone();
        let run = move || {
            loop {
                let streams = owned(&streams);
                for stream in &streams {
                    stream.keep_up(Instant::now(), PROGRESS_TIMEOUT);
                    stream.connection.record_probe(&stream.prefix, FINISH_TIMEOUT);
                }
                // The audits of a large directory take many rounds, so that packing goes on.
                let deadline = Instant::now() + UPKEEP_INTERVAL;
                for stream in &streams {
                    if Instant::now() < deadline {
                        stream.audit(Instant::now(), PROGRESS_TIMEOUT);
                    }
                }
                std::thread::sleep(deadline.saturating_duration_since(Instant::now()));
            }
        };
        if let Err(error) = std::thread::Builder::new().name("highwater-bucket".into()).spawn(run) {
            self.has_upkeep.store(false, Ordering::Relaxed);
            let text =
                format!("small objects are not packed, nor lost ones noticed, until a thread can start: {error}");
            self.upkeep_warning.call_once(|| (self.settings.warn)(&text));
        }
    }

    /// Checks that the provider enforces conditional writes. The first write does so otherwise.
    /// # Errors
    /// `Unsafe`, or a failed request.
    pub fn probe(&self, url: &str) -> Result<()> {
        let stream = self.stream(url)?;
        stream.connection.check_conditions(&stream.prefix, PROGRESS_TIMEOUT)
    }

    /// Checks the URL and the connection settings, and that the key fits the stream if there is one. From then
    /// on, a `file://` URL whose directory vanishes is an outage.
    /// # Errors
    /// One of them is wrong, or the stream cannot be read.
    pub fn check_key(&self, url: &str) -> Result<()> {
        let stream = self.stream(url)?;
        stream.connection.store.anchor(&stream.prefix);
        stream.run(PROGRESS_TIMEOUT, None, async |log| log.has_root().await).map(drop)
    }

    /// The streams at and below a URL.
    /// # Errors
    /// A request failed, or a stream has another key.
    pub fn search(&self, url: &str) -> Result<Vec<Found>> {
        self.stream(url)?.run(PROGRESS_TIMEOUT, None, async |log| log.search().await)
    }

    /// Like [`Self::search`], but a stream with another key is a result, whose content type is that error.
    /// # Errors
    /// A request failed.
    pub fn search_across_keys(&self, url: &str) -> Result<Vec<Found>> {
        self.stream(url)?.run(PROGRESS_TIMEOUT, None, async |log| log.search_across_keys().await)
    }

    /// Removes the objects of deleted streams at and below a URL, except those with another key.
    /// # Errors
    /// A request failed.
    pub fn finish_deletions(&self, url: &str) -> Result<()> {
        let stream = self.stream(url)?;
        stream.connection.forget_probe(&stream.prefix, PROGRESS_TIMEOUT);
        stream.run(PROGRESS_TIMEOUT, None, async |log| log.finish_deletions().await)
    }

    /// Whether Litestream 0.3 or 0.5 has a replica at or below a URL. It opens the 256 folders that are nearest to it.
    /// # Errors
    /// A request failed.
    pub fn has_litestream_replica(&self, url: &str) -> Result<bool> {
        self.stream(url)?
            .run(PROGRESS_TIMEOUT, None, async |log| Ok(litestream::has_replica(log.objects, log.prefix).await?))
    }

    /// Lets a stream that has a lost or corrupt root be created again, and returns whether it had. It
    /// deletes nothing.
    /// # Errors
    /// A request failed, or the root cannot be read.
    pub fn abandon_if_root_is_lost(&self, url: &str) -> Result<bool> {
        let stream = self.stream(url)?;
        stream.require_conditions(PROGRESS_TIMEOUT)?;
        stream.run(PROGRESS_TIMEOUT, None, async |log| log.abandon_if_root_is_lost().await)
    }

    /// Replaces the lost or corrupt root of a stream that has had an owner, and returns whether it did. That fences the
    /// owner, and keeps the history. The last slots may be missing unnoticed.
    /// # Errors
    /// A request failed.
    pub fn rebuild_root(&self, url: &str, content_type: &str) -> Result<bool> {
        let stream = self.stream(url)?;
        stream.require_conditions(PROGRESS_TIMEOUT)?;
        stream.run(PROGRESS_TIMEOUT, None, async |log| log.rebuild_root(content_type).await)
    }

    /// Like [`Self::rebuild_root`], for a stream that is never claimed.
    /// # Errors
    /// A request failed.
    pub fn rebuild_unowned_root(&self, url: &str, content_type: &str) -> Result<bool> {
        let stream = self.stream(url)?;
        stream.require_conditions(PROGRESS_TIMEOUT)?;
        stream.run(PROGRESS_TIMEOUT, None, async |log| log.rebuild_unowned_root(content_type).await)
    }

    /// Lets this process read a stream that has a lost or corrupt root, and returns whether it now can. Its last slots
    /// may be missing unnoticed, and every write to it then fails.
    /// # Errors
    /// A request failed.
    pub fn read_without_root(&self, url: &str, content_type: &str) -> Result<bool> {
        self.stream(url)?.run(PROGRESS_TIMEOUT, None, async |log| log.infer_root(content_type).await)
    }

    /// Whether this process has met a missing or corrupt object of the stream, even if a restore got around that.
    #[must_use]
    pub fn has_met_damage(&self, url: &str) -> bool {
        self.stream(url).is_ok_and(|stream| stream.has_met_damage.load(std::sync::atomic::Ordering::Relaxed))
    }

    /// The size of a stream's objects.
    /// # Errors
    /// The stream cannot be read.
    pub fn stored_bytes(&self, url: &str) -> Result<u64> {
        self.inventory(url).map(|inventory| inventory.bytes)
    }

    /// Lists a stream's objects, and downloads none.
    /// # Errors
    /// The stream cannot be read.
    pub fn inventory(&self, url: &str) -> Result<Inventory> {
        self.stream(url)?.run(PROGRESS_TIMEOUT, None, async |log| log.inventory().await)
    }

    /// Before the process exits: records where each stream that it wrote to ends, and packs small objects. An outage
    /// ends the attempt.
    pub fn finish(&self) {
        let streams = owned(&self.streams);
        // Each share gives up by itself, so that one failed request does not cost every stream its record.
        Jobs::new(FINISH_THREADS, streams.chunks(streams.len().div_ceil(FINISH_THREADS).max(1))).map(finish);
        let connections = Vec::from_iter(self.streams.locked().values().map(|stream| stream.connection.clone()));
        for connection in connections {
            connection.finish();
        }
    }
}

fn finish(streams: &[Arc<Stream>]) {
    for stream in streams {
        if stream.record_end(FINISH_TIMEOUT).is_err_and(|error| error.is_temporary()) {
            return;
        }
        stream.connection.record_probe(&stream.prefix, FINISH_TIMEOUT);
    }
    // A later run does what is left.
    let deadline = Instant::now() + FINISH_TIMEOUT;
    for stream in streams {
        if let Some(epoch) = stream.owner_epoch()
            && Instant::now() < deadline
        {
            drop(stream.tidy(epoch, FINISH_TIMEOUT));
        }
    }
}

fn owned(streams: &Mutex<BTreeMap<StreamLocation, Arc<Stream>>>) -> Vec<Arc<Stream>> {
    streams.locked().values().filter(|stream| stream.owner_epoch().is_some()).cloned().collect()
}

impl backend::Buckets for Buckets {
    fn open(&self, url: &str, timeout: Duration) -> Arc<dyn Backend> {
        self.start_upkeep();
        Arc::new(Handle { stream: self.stream(url), timeout })
    }

    fn needs_repair(&self, url: &str) -> bool {
        let Ok(stream) = self.stream(url) else { return false };
        // Only the upkeep thread finds damage, and an earlier start of it may have failed.
        self.start_upkeep();
        stream.needs_repair()
    }

    fn audit_once(&self, url: &str) {
        if let Ok(stream) = self.stream(url) {
            stream.audit_at_exit(Instant::now(), FINISH_TIMEOUT);
        }
    }

    fn interval(&self) -> Duration {
        self.settings.interval
    }

    fn allows_bursts(&self) -> bool {
        self.allows_bursts.load(Ordering::Relaxed)
    }

    fn key_file(&self) -> Option<&Path> {
        self.settings.key.as_ref().map(|(_, file)| file.as_path())
    }

    fn as_any(&self) -> Option<&dyn std::any::Any> {
        Some(self)
    }

    fn recent_requests(&self) -> (u64, u64) {
        self.meter.recent()
    }
}
