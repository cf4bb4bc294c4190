//! Creates, closes, deletes and finds streams.

use super::{ATTEMPTS_MAX, CONCURRENT_REQUESTS, Log, Stored};
use crate::error::{Error, Result};
use crate::format::{FOLDERS, PACKS, Root, SLOTS, State, is_incarnation, parse_pack, parse_slot, unescape};
use crate::location::join;
use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use highwater_base::random::SplitMix;
use highwater_base::{Incarnation, Offset};
use highwater_objects::Condition;
use std::collections::BTreeSet;
use std::sync::Mutex;

/// Folders that a search for streams opens. It bounds the time and the bill if the prefix holds something else.
const SEARCHED_FOLDERS_MAX: usize = 20_000;

/// A stream at or below a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Found {
    /// Relative to the prefix. Empty for the prefix itself.
    pub path: String,
    /// Its content type, or the damage that hides it.
    pub content_type: std::result::Result<String, Error>,
}

/// What a listing shows of a stream's objects.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Inventory {
    /// The size of them all.
    pub bytes: u64,
    /// Where its slots and packs begin. A read downloads each of those whole. It is empty if one is missing or cut short,
    /// so that no reader skips the damage.
    pub starts: BTreeSet<Offset>,
}

/// The result of [`Log::create`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Created {
    pub root: Root,
    /// This call has created the stream, which was therefore empty.
    pub is_new: bool,
}

/// Why the folders below a prefix are opened.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Walk {
    Search,
    AcrossKeys,
    Purge,
}

/// What a search found in one folder.
struct Searched {
    stream: Option<Found>,
    subfolders: Vec<String>,
}

impl Log<'_> {
    /// Creates the stream, or confirms that it exists with this content type.
    pub async fn create(&self, content_type: &str) -> Result<Created> {
        for _ in 0..ATTEMPTS_MAX {
            let (counter, condition) = match self.find_root().await? {
                None => (0, Condition::Absent),
                Some(Stored { root, version }) if root.state == State::Deleted => {
                    // Nothing would refer to the objects of an interrupted deletion afterwards.
                    self.purge(&root).await?;
                    (root.counter + 1, self.form.condition(&version))
                }
                Some(Stored { root, .. }) if root.content_type == content_type => {
                    return Ok(Created { root, is_new: false });
                }
                Some(Stored { root, .. }) => return Err(Error::OtherType(root.content_type)),
            };
            let root = Root::new(Incarnation::issue(&mut SplitMix::new((self.random)())), content_type, counter);
            if self.put_root(&root, condition).await? {
                self.remember_end(&root, 0);
                return Ok(Created { root, is_new: true });
            }
        }
        Err(Error::Contended)
    }

    /// Returns the end. Every confirmed write is below it, since a writer reads the root before it confirms one.
    pub async fn close(&self) -> Result<u64> {
        let known = self.known_root().await?;
        let close = |root: &mut Root| {
            root.state = State::Closed;
            Ok(())
        };
        let closed = self.change(&known, close).await?;
        Ok(self.scan(&closed).await?.end)
    }

    /// Also finishes an interrupted deletion, and then reports that there is no stream.
    pub async fn delete(&self) -> Result<()> {
        let Stored { root, .. } = self.find_root().await?.ok_or(Error::NotFound)?;
        if root.state != State::Deleted && self.incarnation.is_some_and(|wanted| wanted != root.incarnation) {
            return Err(Error::Replaced);
        }
        // Invariant 6: the root stops referring to the objects before they go.
        let mark = |root: &mut Root| {
            root.state = State::Deleted;
            root.snapshot = None;
            Ok(())
        };
        match self.change(&root, mark).await {
            Ok(_) | Err(Error::NotFound) => self.purge(&root).await?,
            Err(error) => return Err(error),
        }
        if root.state == State::Deleted { Err(Error::NotFound) } else { Ok(()) }
    }

    /// If the root is lost or corrupt, marks the stream as deleted, so that it can be created again. Its objects stay.
    pub async fn abandon_if_root_is_lost(&self) -> Result<bool> {
        let mut was_lost = false;
        for _ in 0..ATTEMPTS_MAX {
            match self.find_root().await {
                Err(Error::RootMissing) => was_lost = true,
                // Without objects beside it, the file is not ours.
                Err(Error::RootCorrupt) if self.count_incarnations().await? > 0 => was_lost = true,
                found => return Ok(found?.is_some_and(|stored| was_lost && stored.root.state == State::Deleted)),
            }
            let Some(condition) = self.condition_of_repair().await? else { continue };
            // A new incarnation has no objects for the next creation to purge.
            let incarnation = Incarnation::issue(&mut SplitMix::new((self.random)()));
            self.put_root(&Root { state: State::Deleted, ..Root::new(incarnation, "", 0) }, condition).await?;
        }
        Err(Error::Contended)
    }

    async fn purge(&self, root: &Root) -> Result<()> {
        for folder in FOLDERS {
            self.sweep(root, folder, |_| true).await?;
        }
        Ok(())
    }

    /// Fails if there is a root that this process cannot read.
    pub async fn has_root(&self) -> Result<bool> {
        Ok(self.fetch_root().await?.is_some())
    }

    pub async fn inventory(&self) -> Result<Inventory> {
        let root = self.known_root().await?;
        let list = async |folder| self.list(&root.folder(folder), None, usize::MAX).await;
        let listings = future::try_join_all(FOLDERS.map(list)).await?;
        let bytes = listings.iter().flatten().map(|object| object.bytes).sum();
        let mut objects = Vec::new();
        for (folder, listed) in FOLDERS.into_iter().zip(listings) {
            // Invariant 2: any other slot means nothing.
            let counts = |start: &u64| *start >= root.packed || root.kept_run(*start).is_some();
            for object in listed {
                let start = match folder {
                    SLOTS => parse_slot(&object.name).filter(counts),
                    PACKS => parse_pack(&object.name).map(|pack| pack.start),
                    _ => None,
                };
                let length = object.bytes.saturating_sub(self.sealer.overhead());
                objects.extend(start.map(|start| (start, start.saturating_add(length))));
            }
        }
        objects.sort_unstable();
        let covered = objects
            .iter()
            .try_fold(root.retained, |covered, &(start, end)| (start <= covered).then_some(covered.max(end)));
        if covered < Some(root.end) {
            objects.clear();
        }
        Ok(Inventory { bytes, starts: objects.into_iter().map(|(start, _)| Offset(start)).collect() })
    }

    /// The streams at and below the prefix, sorted.
    pub async fn search(&self) -> Result<Vec<Found>> {
        self.walk(Walk::Search).await
    }

    /// Like [`Self::search`], but a stream with another key is a result, and no error.
    pub async fn search_across_keys(&self) -> Result<Vec<Found>> {
        self.walk(Walk::AcrossKeys).await
    }

    /// Removes what interrupted deletions have left at and below the prefix.
    pub async fn finish_deletions(&self) -> Result<()> {
        self.walk(Walk::Purge).await.map(drop)
    }

    async fn walk(&self, walk: Walk) -> Result<Vec<Found>> {
        let mut found = Vec::new();
        let mut level = vec![String::new()];
        let mut opened = 0;
        while !level.is_empty() {
            opened += level.len();
            if opened > SEARCHED_FOLDERS_MAX {
                let text = format!("the prefix has more than {SEARCHED_FOLDERS_MAX} folders; give a longer one");
                return Err(Error::Setup(text));
            }
            let searches = stream::iter(std::mem::take(&mut level)).map(|path| self.search_folder(path, walk));
            for searched in searches.buffered(CONCURRENT_REQUESTS).try_collect::<Vec<_>>().await? {
                found.extend(searched.stream);
                level.extend(searched.subfolders);
            }
        }
        found.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(found)
    }

    async fn search_folder(&self, path: String, walk: Walk) -> Result<Searched> {
        let prefix = join(self.prefix, &path);
        let memory = Mutex::default();
        let log = Log { prefix: &prefix, memory: &memory, ..*self };
        let (subfolders, mut root) = future::join(self.objects.folders(&prefix), log.fetch_root()).await;
        let mut subfolders = subfolders?;
        let has_objects = subfolders.iter().any(|folder| is_incarnation(folder));
        // A stream that was created between the two requests must not look as if it had lost its root.
        if has_objects && matches!(root, Ok(None)) {
            root = log.fetch_root().await;
        }
        let content_type = match root {
            Ok(Some(Stored { root, .. })) if walk == Walk::Purge && has_objects && root.state == State::Deleted => {
                log.purge(&root).await?;
                None
            }
            Ok(Some(Stored { root, .. })) => (root.state != State::Deleted).then_some(Ok(root.content_type)),
            Ok(None) => has_objects.then_some(Err(Error::RootMissing)),
            // One damaged database does not hide the others. Without objects beside it, the file is not ours.
            Err(Error::RootCorrupt) => has_objects.then_some(Err(Error::RootCorrupt)),
            Err(error @ (Error::KeyNeeded | Error::WrongKey | Error::NotEncrypted)) if walk != Walk::Search => {
                has_objects.then_some(Err(error))
            }
            Err(error) => return Err(error),
        };
        subfolders.retain(|folder| !is_incarnation(folder));
        let subfolders = subfolders.iter().map(|folder| join(&path, folder)).collect();
        let path = Vec::from_iter(path.split('/').map(unescape)).join("/");
        Ok(Searched { stream: content_type.map(|content_type| Found { path, content_type }), subfolders })
    }
}
