//! Reads the catalog as it is now, or as it was.

use super::compression;
use crate::error::{Error, Result};
use crate::files::catalog::{Catalog, Cut};
use crate::files::entry::{Chunk, hash};
use crate::files::format::{Frame, Image, Manifest};
use bytes::{Buf as _, Bytes};
use highwater_base::codec::DecodeError;
use highwater_base::{Digest, Incarnation, Offset};
use highwater_client::code::{Code, Coded as _};
use highwater_client::snapshot::{ChunkId, Snapshots};
use highwater_client::{From as ReadFrom, Read};
use highwater_sqlite::capture::{CatalogStream, Condition, Options};
use std::collections::HashSet;
use std::fmt::Display;

const READ_BYTES: u64 = 4 << 20;
/// A collection can delete the image that a reader has just chosen.
const LOADS_MAX: usize = 3;

/// One incarnation of a catalog's stream.
#[derive(Clone)]
pub(crate) struct Store {
    pub remote: CatalogStream,
    pub incarnation: Incarnation,
}

pub(crate) fn is_damage(error: &Error) -> bool {
    matches!(error.kind(), Code::Damaged | Code::Retained)
}

/// The catalog at a time.
pub(crate) struct Past {
    pub catalog: Catalog,
    /// The databases must be restored to this time. A later commit may name a file of the next cut.
    pub time_ms: u64,
}

impl Past {
    /// The catalog's last whole state, if that has this time.
    pub fn whole_state_of(catalog: &Catalog, time_ms: u64) -> Option<Self> {
        catalog.last_whole_state().filter(|whole| whole.time_ms == time_ms).map(|catalog| Self { catalog, time_ms })
    }
}

impl Store {
    pub fn open(url: &str, options: &Options) -> Result<Option<Self>> {
        Self::find(CatalogStream::new(url, options)?)
    }

    pub fn find(remote: CatalogStream) -> Result<Option<Self>> {
        Ok(remote.head()?.map(|head| Self { remote, incarnation: head.incarnation }))
    }

    pub fn create(url: &str, options: &Options) -> Result<Self> {
        let remote = CatalogStream::new(url, options)?;
        Ok(Self { incarnation: remote.create()?.incarnation, remote })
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
            _ => Err(self.damaged(format!("chunk {:032x} is missing or corrupt", u128::from_be_bytes(id)))),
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
            _ => return Ok(Manifest::default()),
        };
        match Frame::decode(&bytes).map_err(|error| self.undecodable(error))? {
            Some((Frame::Manifest(manifest), _)) => Ok(manifest),
            _ => Err(self.damaged("its manifest is something else")),
        }
    }

    pub fn replay(&self, image: &Image) -> Result<Replay> {
        let Image { offset, claim, cuts, time_ms, .. } = *image;
        let mut catalog = Catalog { claim, cuts, time_ms, ..Catalog::default() };
        for id in &image.chunks {
            let frame = Frame::decode(&self.chunk(*id)?).map_err(|error| self.undecodable(error))?;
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
        Replay { store, catalog, offset, decoded: offset, unread: Bytes::new(), is_at_end: false, parts: Vec::new() }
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

    /// `None` if the directory's files were not protected yet.
    pub fn load_at(&self, time_ms: u64) -> Result<Option<Past>> {
        self.with_manifest(|Manifest { oldest, latest, .. }| {
            if time_ms < oldest.time_ms {
                if let Some(past) = Past::whole_state_of(&self.replay(oldest)?.catalog, time_ms) {
                    return Ok(Some(past));
                }
                let text = format!(
                    "{} no longer has the files of that time; `highwater db history` shows what it has",
                    self.url()
                );
                return Err(Error::Capture(Condition::coded(Code::Retained, text)));
            }
            let mut replay = self.replay(if latest.time_ms <= time_ms { latest } else { oldest })?;
            let mut equal_until_ms = time_ms;
            while let Some(cut) = replay.next_cut()? {
                if cut.time_ms > time_ms {
                    equal_until_ms = cut.since_ms.min(time_ms);
                    break;
                }
                replay.apply(&cut);
            }
            Ok((replay.catalog.cuts > 0).then_some(Past { catalog: replay.catalog, time_ms: equal_until_ms }))
        })
    }

    fn with_manifest<T>(&self, read: impl Fn(&Manifest) -> Result<T>) -> Result<T> {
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
    unread: Bytes,
    is_at_end: bool,
    /// The parts of an unfinished cut.
    parts: Vec<Cut>,
}

impl Replay {
    /// The caller applies each cut before it asks for the next. After `None`, a further call looks for later ones.
    pub fn next_cut(&mut self) -> Result<Option<Cut>> {
        while let Some(frame) = self.next_frame()? {
            match frame {
                Frame::Claim(claim) => self.catalog.claim = claim,
                Frame::Part { number, is_last, mut cut } if number == 0 || number as usize == self.parts.len() => {
                    self.parts.truncate(number as usize);
                    if is_last {
                        cut.changes.splice(..0, self.parts.drain(..).flat_map(|part| part.changes));
                        return Ok(Some(cut));
                    }
                    self.parts.push(cut);
                }
                _ => {
                    return Err(self
                        .store
                        .damaged(format!("the frame before offset {} is out of place", self.decoded)));
                }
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

    fn next_frame(&mut self) -> Result<Option<Frame>> {
        let store = &self.store;
        loop {
            if let Some((frame, length)) = Frame::decode(&self.unread).map_err(|error| store.undecodable(error))? {
                self.unread.advance(length);
                self.decoded += length as u64;
                return Ok(Some(frame));
            }
            if self.is_at_end {
                self.is_at_end = false;
                // Appends are atomic.
                return if self.unread.is_empty() { Ok(None) } else { Err(store.damaged("it ends inside a frame")) };
            }
            let at = self.decoded + self.unread.len() as u64;
            let (from, incarnation) = (ReadFrom::At(Offset(at)), Some(store.incarnation));
            let read = Read { from, bytes_max: Some(READ_BYTES), leader: true, incarnation, wait_ms: None };
            let response = store.remote.request(|| store.remote.stream().read(&read).1)?;
            let response = response.ok_or_else(|| store.damaged(format!("its catalog is lost at offset {at}")))?;
            self.is_at_end = response.up_to_date;
            self.unread = [&self.unread[..], &response.body].concat().into();
        }
    }
}
