//! The protocol: every decision about a stream in a bucket.
//!
//! Each operation is a future that waits only for [`Objects`], and uses no clock and no thread. This file has what they
//! share: the sealed objects, the root, and what a process remembers of both.

mod audit;
mod kept;
mod lifecycle;
mod read;
mod root_inference;
mod root_repair;
mod snapshot;
mod unlisted;
mod upkeep;
mod write;

pub(crate) use kept::KeepLimits;
pub use lifecycle::{Found, Inventory};
pub(crate) use snapshot::Manifest;
pub(crate) use upkeep::PackLimits;
pub(crate) use write::Appended;

use crate::error::{Error, Result};
use crate::format::{ROOT, Root, Snapshot, State, is_incarnation};
use crate::location::join;
use crate::probe::VersionForm;
use futures_util::future::{self, OptionFuture};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use highwater_base::planted::{Bug, active};
use highwater_base::{Incarnation, Lock as _};
use highwater_client::snapshot::ChunkId;
use highwater_objects::seal::{Error as FrameError, Sealer};
use highwater_objects::{Condition, Listed, Objects};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

/// How often an operation starts over because of other writers, before it leaves the retry to its caller.
const ATTEMPTS_MAX: usize = 16;
/// Requests that one operation has in flight.
const CONCURRENT_REQUESTS: usize = 32;

/// An end of the stream, and the root's epoch when it was seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct End {
    pub epoch: u64,
    pub offset: u64,
}

/// What a process remembers of a stream's incarnation. It saves requests, and proves nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct Memory {
    /// The newest that was read or written.
    pub root: Option<Root>,
    /// The last one that was read, whose version saves a claim from reading it again.
    fetched: Option<Stored>,
    /// Stands in for a lost root, for reads alone.
    inferred_root: Option<Root>,
    /// The last read found no root.
    was_missing: bool,
    seen: Option<End>,
    /// The first slots of the last listing.
    listed: Vec<Range<u64>>,
    /// The kept slots that follow the last read of one, so that a restore lists them once.
    kept_listed: Vec<Range<u64>>,
    /// The range and the bytes of a read that the steps of a start repeat.
    repeated_read: Option<(Range<u64>, Vec<u8>)>,
    /// The end of this process's last confirmed batch.
    pub written: Option<End>,
    /// The end of the last slot that it has created, confirmed or not.
    created_end: Option<u64>,
    /// The end of its last claim.
    claimed: Option<End>,
    /// The end of the latest range of the stream that was found missing or corrupt.
    pub damage_end: Option<u64>,
    snapshot_damage: Option<SnapshotDamage>,
    /// About how many slots are not packed.
    pub slots: usize,
    /// A snapshot object, with its name.
    snapshot: Option<(String, Arc<Snapshot>)>,
    /// The chunks that this process uploaded, with their generations.
    uploaded: BTreeMap<ChunkId, u64>,
    /// The names of the chunks that an interrupted snapshot left.
    leftovers: BTreeSet<String>,
    /// The root's generation at the last [`Log::find_chunks`], and the generations of the chunks that it found.
    found: Option<(u64, BTreeMap<ChunkId, u64>)>,
    /// The same for a listing that stands in for a damaged snapshot.
    listed_chunks: Option<(u64, Arc<unlisted::Generations>)>,
}

/// A snapshot that has lost its own object, or chunks.
#[derive(Debug, Clone)]
struct SnapshotDamage {
    /// The root's, when that was found.
    generation: u64,
    /// The lost chunks, with their generations.
    chunks: BTreeMap<ChunkId, u64>,
}

/// One process's view of a stream.
#[derive(Clone, Copy)]
pub(crate) struct Log<'a> {
    pub objects: &'a dyn Objects,
    pub prefix: &'a str,
    pub sealer: &'a Sealer,
    pub form: VersionForm,
    pub memory: &'a Mutex<Memory>,
    pub random: &'a dyn Fn() -> u64,
    /// Operations fail once the stream has another.
    pub incarnation: Option<Incarnation>,
}

/// A root as it was read.
#[derive(Debug, Clone)]
struct Stored {
    root: Root,
    version: String,
}

fn require_owner(root: &Root, epoch: u64) -> Result<()> {
    match root.state {
        State::Open if root.epoch == epoch => Ok(()),
        State::Open => Err(Error::Fenced(root.epoch)),
        State::Closed | State::Deleted => Err(Error::Closed),
    }
}

impl Memory {
    /// Whether this process knows of no later root or end.
    pub fn is_latest(&self, root: &Root, end: u64) -> bool {
        !self.was_missing && self.root.as_ref() == Some(root) && self.seen.is_some_and(|seen| seen.offset == end)
    }

    /// The start of a listed slot.
    pub fn slot_ending_at(&self, end: u64) -> Option<u64> {
        self.listed.iter().find(|slot| slot.end == end).map(|slot| slot.start)
    }

    /// The root and the end of this process's last write or claim, while it owns the stream as far as it knows.
    pub fn owned(&self) -> Option<(&Root, End)> {
        let last = self.written.max(self.claimed);
        self.root.as_ref().zip(last).filter(|(root, last)| require_owner(root, last.epoch).is_ok())
    }
}

impl Log<'_> {
    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.locked()
    }

    /// Uses the memory, unless it is about another incarnation than `root`.
    fn recall<T>(&self, root: &Root, use_it: impl FnOnce(&mut Memory) -> T) -> Option<T> {
        let mut memory = self.memory();
        let is_same = memory.root.as_ref().is_some_and(|known| known.incarnation == root.incarnation);
        is_same.then(|| use_it(&mut memory))
    }

    fn remember_root(&self, root: &Root) {
        let mut memory = self.memory();
        match &mut memory.root {
            Some(known) if known.incarnation == root.incarnation => {
                if known.counter < root.counter {
                    *known = root.clone();
                }
            }
            _ => *memory = Memory { root: Some(root.clone()), ..Memory::default() },
        }
    }

    fn remember_end(&self, root: &Root, offset: u64) {
        self.recall(root, |memory| memory.seen = memory.seen.max(Some(End { epoch: root.epoch, offset })));
    }

    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let Some(object) = self.objects.get(&join(self.prefix, name)).await? else { return Ok(None) };
        // The root has shown that the key is right.
        self.sealer.open(name, &object.bytes).map(Some).map_err(|_| Error::Corrupt(name.to_owned()))
    }

    async fn put(&self, name: &str, body: &[u8], condition: Condition) -> Result<bool> {
        Ok(self.objects.put(&join(self.prefix, name), self.seal(name, body), condition).await?)
    }

    fn seal(&self, name: &str, body: &[u8]) -> Vec<u8> {
        self.sealer.seal(name, &mut || (self.random)(), body)
    }

    async fn list(&self, folder: &str, after: Option<&str>, limit: usize) -> Result<Vec<Listed>> {
        Ok(self.objects.list(&join(self.prefix, folder), after, limit).await?)
    }

    /// Deletes the objects of a folder whose names `is_garbage` accepts.
    async fn sweep(&self, root: &Root, folder: &str, is_garbage: impl Fn(&str) -> bool) -> Result<()> {
        self.sweep_after(root, folder, None, is_garbage).await
    }

    async fn sweep_after(
        &self,
        root: &Root,
        folder: &str,
        after: Option<&str>,
        is_garbage: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let listed = self.list(&root.folder(folder), after, usize::MAX).await?;
        let garbage = listed.iter().filter(|object| is_garbage(&object.name));
        let names = Vec::from_iter(garbage.map(|object| join(self.prefix, &root.object(folder, &object.name))));
        let deletions = stream::iter(&names).map(|name| self.objects.delete(name));
        Ok(deletions.buffer_unordered(CONCURRENT_REQUESTS).try_collect::<()>().await?)
    }

    /// Reads the root, which may be that of a deleted stream.
    async fn fetch_root(&self) -> Result<Option<Stored>> {
        let earlier = self.memory().root.clone();
        let object = self.objects.get(&join(self.prefix, ROOT)).await?;
        self.memory().was_missing = object.is_none();
        let Some(object) = object else { return Ok(None) };
        let root = self.open_root(&object.bytes)?;
        if earlier.is_some_and(|earlier| root.incarnation == earlier.incarnation && !root.follows(&earlier)) {
            return Err(Error::WentBack);
        }
        self.remember_root(&root);
        let stored = Stored { root, version: object.version };
        self.recall(&stored.root, |memory| memory.fetched = Some(stored.clone()));
        Ok(Some(stored))
    }

    fn open_root(&self, object: &[u8]) -> Result<Root> {
        match self.sealer.open(ROOT, object) {
            Ok(plain) => Root::decode(&plain),
            Err(FrameError::NotEncrypted) => {
                let plain = Sealer::new(None).open(ROOT, object).ok();
                let root = plain.and_then(|plain| Root::decode(&plain).ok());
                root.filter(|root| root.state == State::Deleted).ok_or(Error::NotEncrypted)
            }
            Err(FrameError::KeyNeeded) => Err(Error::KeyNeeded),
            Err(FrameError::WrongKey) => Err(Error::WrongKey),
            Err(FrameError::Version(version)) => Err(Error::Version(version.into())),
            Err(_) => Err(Error::RootCorrupt),
        }
    }

    /// Like [`Self::fetch_root`]. A lost root must not look like a new database, which would start empty.
    async fn find_root(&self) -> Result<Option<Stored>> {
        let was_missing = self.memory().was_missing;
        let early_listing = OptionFuture::from(was_missing.then(|| self.objects.folders(self.prefix)));
        let (stored, folders) = future::join(self.fetch_root(), early_listing).await;
        if let Some(stored) = stored? {
            return Ok(Some(stored));
        }
        let folders = match folders {
            Some(folders) => folders?,
            None => self.objects.folders(self.prefix).await?,
        };
        if !folders.iter().any(|folder| is_incarnation(folder)) {
            return Ok(None);
        }
        // The stream may have been created between the two requests.
        self.fetch_root().await?.map(Some).ok_or(Error::RootMissing)
    }

    async fn load(&self, incarnation: Option<Incarnation>) -> Result<Stored> {
        let inferred = self.memory().inferred_root.clone();
        if let Some(root) = inferred {
            return Ok(Stored { root, version: String::new() });
        }
        let mut found = self.find_root().await;
        if matches!(found, Err(Error::RootMissing | Error::RootCorrupt)) && self.may_repair_root() {
            self.repair_root().await?;
            found = self.find_root().await;
        }
        match found? {
            None => Err(Error::NotFound),
            Some(stored) if stored.root.state == State::Deleted => Err(Error::NotFound),
            Some(stored) if incarnation.is_some_and(|wanted| wanted != stored.root.incarnation) => Err(Error::Replaced),
            Some(stored) => Ok(stored),
        }
    }

    /// A root that may be outdated.
    async fn known_root(&self) -> Result<Root> {
        let is_wanted = |root: &Root| Some(root.incarnation) == self.incarnation && root.state != State::Deleted;
        let remembered = self.memory().root.clone().filter(is_wanted);
        match remembered {
            Some(root) => Ok(root),
            None => Ok(self.load(self.incarnation).await?.root),
        }
    }

    /// The current root of the same incarnation.
    async fn reload(&self, known: &Root) -> Result<Root> {
        Ok(self.load(Some(known.incarnation)).await?.root)
    }

    /// Applies `edit` to the current root, and returns the result. It must tolerate finding its own earlier edit.
    async fn change(&self, known: &Root, edit: impl Fn(&mut Root) -> Result<()>) -> Result<Root> {
        self.change_from(None, known, edit).await
    }

    /// Like [`Self::change`], but first tries to replace `guess`, which `edit` must change. The condition rejects an
    /// outdated one.
    async fn change_from(
        &self,
        mut guess: Option<Stored>,
        known: &Root,
        edit: impl Fn(&mut Root) -> Result<()>,
    ) -> Result<Root> {
        for _ in 0..ATTEMPTS_MAX {
            let Stored { root, version } = match guess.take() {
                Some(guess) => guess,
                None => self.load(Some(known.incarnation)).await?,
            };
            let mut changed = root.clone();
            edit(&mut changed)?;
            if changed == root {
                return Ok(root);
            }
            // Invariant 5: the root is replaced only by one who has seen it, and never goes back.
            changed.counter += 1;
            assert!(changed.epoch >= root.epoch && changed.packed >= root.packed && changed.retained >= root.retained);
            let condition =
                if active(Bug::BucketOverwritesRoot) { Condition::None } else { self.form.condition(&version) };
            if self.put_root(&changed, condition).await? {
                return Ok(changed);
            }
        }
        Err(Error::Contended)
    }

    async fn put_root(&self, root: &Root, condition: Condition) -> Result<bool> {
        // A deleted stream's root is not encrypted, so that its prefix can be used again with any key.
        let plain = Sealer::new(None);
        let writer = if root.state == State::Deleted { Log { sealer: &plain, ..*self } } else { *self };
        let is_stored = writer.put(ROOT, &root.encode(), condition).await?;
        if is_stored {
            self.remember_root(root);
        }
        Ok(is_stored)
    }
}
