//! Reads the catalog from its stream.

use super::compression;
use crate::error::{Error, Result};
use crate::files::catalog::{Catalog, Cut};
use crate::files::entry::{Chunk, hash};
use crate::files::format::{Frame, Image, Manifest};
use bytes::{Buf as _, Bytes};
use highwater_base::codec::DecodeError;
use highwater_base::{Digest, Incarnation, Lock as _, Offset};
use highwater_client::code::{Code, Coded as _};
use highwater_client::snapshot::{ChunkId, Snapshots};
use highwater_client::{From as ReadFrom, Read};
use highwater_sqlite::capture::{CatalogStream, Condition, Options};
use std::collections::HashSet;
use std::fmt::Display;
use std::sync::{Arc, Mutex};

const READ_BYTES: u64 = 4 << 20;
/// A collection can delete the image that a reader has just chosen.
const LOADS_MAX: usize = 3;

/// One incarnation of a catalog's stream.
#[derive(Clone)]
pub(crate) struct Store {
    pub remote: CatalogStream,
    pub incarnation: Incarnation,
    /// The one that it continues, if its server was restored from a backup.
    pub restored_from: Option<Incarnation>,
    /// A move had closed the stream when it was found.
    pub is_closed: bool,
    /// Reads go on after damage in the catalog, and so may give a state that never existed.
    pub skips_damage: bool,
    /// All clones share it.
    pub damage: Arc<Mutex<Damage>>,
}

/// What reads have found missing or corrupt.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    pub chunks: HashSet<ChunkId>,
    pub is_in_catalog: bool,
    /// The time of the last cut before the first part that was skipped.
    pub intact_until_ms: Option<u64>,
}

pub(crate) fn is_damage(error: &Error) -> bool {
    matches!(error.kind(), Code::Damaged | Code::Retained)
}

impl Store {
    pub fn new(remote: CatalogStream, incarnation: Incarnation) -> Self {
        Self { remote, incarnation, restored_from: None, is_closed: false, skips_damage: false, damage: Arc::default() }
    }

    pub fn skipping_damage(&self) -> Self {
        Self { skips_damage: true, ..self.clone() }
    }

    /// Returns `error`, unless it is damage that this reader skips. `time_ms` is that of the last cut before it.
    fn skip(&self, error: Error, time_ms: u64) -> Result<()> {
        if !self.skips_damage || !is_damage(&error) {
            return Err(error);
        }
        let mut damage = self.damage.locked();
        damage.is_in_catalog = true;
        damage.intact_until_ms.get_or_insert(time_ms);
        Ok(())
    }

    pub fn open(url: &str, options: &Options) -> Result<Option<Self>> {
        Self::find(CatalogStream::new(url, options)?)
    }

    pub fn find(remote: CatalogStream) -> Result<Option<Self>> {
        let Some(head) = remote.head()? else { return Ok(None) };
        let restored_from = head.previous.map(|(incarnation, _)| incarnation);
        Ok(Some(Self { is_closed: head.closed, restored_from, ..Self::new(remote, head.incarnation) }))
    }

    pub fn create(url: &str, options: &Options) -> Result<Self> {
        let remote = CatalogStream::new(url, options)?;
        let incarnation = remote.create()?.incarnation;
        Ok(Self::new(remote, incarnation))
    }

    pub fn delete(&self) -> Result<()> {
        Ok(self.remote.request(|| self.remote.stream().delete(Some(self.incarnation)).1).map(drop)?)
    }

    pub fn url(&self) -> &str {
        self.remote.stream().url().as_str()
    }

    pub fn server_time_ms(&self) -> Option<u64> {
        self.remote.stream().client().server_time().map(|time| time.0)
    }

    pub fn damaged(&self, what: impl Display) -> Error {
        Error::Capture(Condition::coded(Code::Damaged, format!("the files at {} cannot be read: {what}", self.url())))
    }

    fn undecodable(&self, error: DecodeError) -> Error {
        match error {
            // Not as damage, which a writer would repair.
            DecodeError::Version(_) => Error::Other(format!("the files at {} cannot be read: {error}", self.url())),
            _ => self.damaged(error),
        }
    }

    pub fn snapshots(&self) -> Snapshots<'_> {
        Snapshots::new(self.remote.stream(), self.incarnation)
    }

    pub fn chunk(&self, id: ChunkId) -> Result<Bytes> {
        match self.remote.request(|| self.snapshots().chunk(id)) {
            Ok(Some(bytes)) if hash(&bytes) == id => Ok(bytes),
            Err(error) if error.kind() != Code::NotFound => Err(error.into()),
            _ => {
                self.damage.locked().chunks.insert(id);
                Err(self.damaged(format!("chunk {:032x} is missing or corrupt", u128::from_be_bytes(id))))
            }
        }
    }

    /// A part of a file.
    pub fn contents(&self, chunk: &Chunk) -> Result<Bytes> {
        let undecodable =
            || self.damaged(format!("chunk {:032x} cannot be decompressed", u128::from_be_bytes(chunk.id)));
        compression::expand(chunk, self.chunk(chunk.id)?).ok_or_else(undecodable)
    }

    /// At least those of `ids` that are stored. It reads no contents.
    pub fn find_chunks(&self, ids: &[ChunkId]) -> Result<HashSet<ChunkId>> {
        let found = self.remote.request(|| self.snapshots().find_chunks(ids))?;
        Ok(found.ok_or_else(|| self.damaged("its chunks cannot be listed"))?.into_iter().collect())
    }

    pub fn manifest_digest(&self) -> Result<Option<Digest>> {
        Ok(self.remote.request(|| self.snapshots().head())?.and_then(|head| head.digest))
    }

    /// Without a usable manifest, both images are the start of the stream.
    pub fn manifest(&self) -> Result<Manifest> {
        let bytes = match self.remote.request(|| self.snapshots().manifest()) {
            Ok(Some((_, bytes))) => bytes,
            Err(error) if error.kind() != Code::NotFound => return Err(error.into()),
            Err(_) => return Ok(Manifest::default()),
            Ok(None) => return self.copy_of_manifest(),
        };
        match Frame::decode(&bytes).map_err(|error| self.undecodable(error))? {
            Some((Frame::Manifest(manifest), _)) => Ok(manifest),
            _ => Err(self.damaged("its manifest is something else")),
        }
    }

    /// The last one in the stream, which stands in for a damaged one.
    fn copy_of_manifest(&self) -> Result<Manifest> {
        self.damage.locked().is_in_catalog = true;
        let mut frames = Self::new(self.remote.clone(), self.incarnation).skipping_damage().cuts_from(0);
        let mut last = Manifest::default();
        while let Some(frame) = frames.next_frame()? {
            if let Frame::Manifest(manifest) = frame {
                last = manifest;
            }
        }
        Ok(last)
    }

    pub fn replay(&self, image: &Image) -> Result<Replay> {
        let Image { offset, claim, cuts, time_ms, .. } = *image;
        let mut catalog = Catalog { claim, cuts, time_ms, ..Catalog::default() };
        for id in &image.chunks {
            let bytes = match self.chunk(*id) {
                Ok(bytes) => bytes,
                Err(error) => {
                    self.skip(error, 0)?;
                    continue;
                }
            };
            let frame = Frame::decode(&bytes).map_err(|error| self.undecodable(error))?;
            let Some((Frame::Part { cut, .. }, _)) = frame else { return Err(self.damaged("its image is incomplete")) };
            for change in cut.changes {
                catalog.change(change);
            }
        }
        Ok(Replay { catalog, ..self.cuts_from(offset) })
    }

    /// For a caller that needs no catalog.
    pub fn cuts_from(&self, offset: u64) -> Replay {
        let (store, catalog) = (self.clone(), Catalog::default());
        Replay {
            store,
            catalog,
            offset,
            decoded: offset,
            changed_until: offset,
            unread: Bytes::new(),
            is_at_end: false,
            gap_end: None,
            parts: Vec::new(),
        }
    }

    /// The catalog as it is now.
    pub fn load(&self) -> Result<Replay> {
        let from = |image: &Image| {
            let mut replay = self.replay(image)?;
            replay.catch_up()?;
            Ok(replay)
        };
        self.with_manifest(|manifest| match from(&manifest.latest) {
            Err(error) if is_damage(&error) && manifest.oldest != manifest.latest => from(&manifest.oldest),
            result => result,
        })
    }

    /// What is left of a catalog that [`Self::load`] finds damaged.
    pub fn salvage(&self) -> Result<Replay> {
        let Manifest { oldest, latest, .. } = self.manifest()?;
        let mut replay = match self.replay(&latest) {
            Err(error) if is_damage(&error) => self.skipping_damage().replay(&oldest)?,
            replay => Replay { store: self.skipping_damage(), ..replay? },
        };
        replay.catch_up()?;
        Ok(replay)
    }

    pub(super) fn with_manifest<T>(&self, read: impl Fn(&Manifest) -> Result<T>) -> Result<T> {
        let mut manifest = self.manifest()?;
        for _ in 1..LOADS_MAX {
            let error = match read(&manifest) {
                Err(error) if is_damage(&error) => error,
                result => return result,
            };
            let earlier = std::mem::replace(&mut manifest, self.manifest()?);
            if earlier == manifest {
                return Err(error);
            }
        }
        read(&manifest)
    }
}

/// Reads cuts in order.
pub(crate) struct Replay {
    pub store: Store,
    pub catalog: Catalog,
    /// Where the stream has this catalog. It is never inside a cut.
    pub offset: u64,
    /// The end of the last frame.
    pub decoded: u64,
    /// The end of the last cut, or of the last damage, which may have been one.
    pub changed_until: u64,
    unread: Bytes,
    is_at_end: bool,
    /// Damage follows the unread bytes, up to this offset.
    gap_end: Option<u64>,
    /// The parts of an unfinished cut.
    parts: Vec<Cut>,
}

impl Replay {
    /// The caller applies each cut before it asks for the next. After `None`, a further call looks for later ones.
    pub fn next_cut(&mut self) -> Result<Option<Cut>> {
        while let Some(frame) = self.next_frame()? {
            match frame {
                Frame::Claim(claim) => self.catalog.claim = claim,
                Frame::Part { number, is_last, mut cut } => {
                    if number != 0 && number as usize != self.parts.len() {
                        self.skip(
                            self.store.damaged(format!("the frame before offset {} is out of place", self.decoded)),
                        )?;
                    }
                    self.parts.truncate(number as usize);
                    if is_last {
                        cut.changes.splice(..0, self.parts.drain(..).flat_map(|part| part.changes));
                        return Ok(Some(cut));
                    }
                    self.parts.push(cut);
                }
                Frame::Manifest(_) => {}
            }
            if self.parts.is_empty() {
                self.offset = self.decoded;
            }
        }
        Ok(None)
    }

    pub fn apply(&mut self, cut: &Cut) {
        assert!(self.parts.is_empty(), "an image never ends inside a cut");
        self.catalog.apply(cut);
        self.changed_until = self.decoded;
        self.offset = self.decoded;
    }

    /// Has [`Self::next_cut`] read again before it reports the end, because the stream may have grown since the last read.
    pub fn forget_end(&mut self) {
        self.is_at_end = false;
    }

    pub fn catch_up(&mut self) -> Result<()> {
        while let Some(cut) = self.next_cut()? {
            self.apply(&cut);
        }
        Ok(())
    }

    fn skip(&self, error: Error) -> Result<()> {
        self.store.skip(error, self.catalog.time_ms)
    }

    fn advance(&mut self, bytes: usize) {
        self.unread.advance(bytes);
        self.decoded += bytes as u64;
    }

    fn next_frame(&mut self) -> Result<Option<Frame>> {
        loop {
            match Frame::decode(&self.unread) {
                Ok(Some((frame, length))) => {
                    self.advance(length);
                    return Ok(Some(frame));
                }
                Ok(None) => {}
                // A server's damage can end inside a frame. The next one is known by its magic and its checksum.
                Err(error) => {
                    self.skip(self.store.undecodable(error))?;
                    self.advance(1);
                    continue;
                }
            }
            if let Some(end) = self.gap_end.take() {
                self.skip(self.store.damaged(format!("its catalog is lost at offset {}", self.decoded)))?;
                self.unread.clear();
                self.decoded = end;
                self.changed_until = end;
            }
            if std::mem::take(&mut self.is_at_end) {
                // Appends are atomic.
                if !self.unread.is_empty() {
                    self.skip(self.store.damaged("it ends inside a frame"))?;
                    self.advance(self.unread.len());
                }
                return Ok(None);
            }
            self.read_more()?;
        }
    }

    fn read_more(&mut self) -> Result<()> {
        let (store, at) = (&self.store, self.decoded + self.unread.len() as u64);
        let (from, incarnation) = (ReadFrom::At(Offset(at)), Some(store.incarnation));
        let read = Read { from, bytes_max: Some(READ_BYTES), leader: true, incarnation, wait_ms: None };
        let bytes = match store.remote.request(|| store.remote.stream().read(&read).1) {
            Ok(Some(response)) => {
                self.is_at_end = response.up_to_date;
                response.body
            }
            Err(error) if error.kind() != Code::Retained || !store.skips_damage => return Err(error.into()),
            _ => {
                let gap = store.remote.find_gap(at, READ_BYTES)?;
                self.gap_end = Some(gap.end);
                gap.before.into()
            }
        };
        self.unread = [&self.unread[..], &bytes].concat().into();
        Ok(())
    }
}
