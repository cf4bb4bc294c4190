//! Uploads the chunks of a snapshot that the server lacks, and publishes the manifest that lists them.

use crate::formats::batch::chunks::{Chunk, ChunkId, Chunked, INDEX_ENTRIES, chunk_bytes, chunk_id, encode_index};
use crate::formats::batch::manifest::{Image, Manifest};
use crate::formats::record::page_hash;
use crate::local::bind::BindError;
use crate::remote::replicator::StreamError;
use crate::remote::restore::source::{Meter, Report, Source};
use crate::remote::restore::store::ChunkStore;
use crate::remote::restore::workers;
use crate::sys::guard::lock;
use highwater_base::{Digest, Incarnation, limits};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Fills a buffer with the pages from an offset on.
pub(super) type ReadPages<'a> = &'a (dyn Fn(&mut [u8], u64) -> io::Result<()> + Sync);

/// What one attempt knows about the stream's chunks.
pub(super) struct Uploader<'a> {
    pub store: ChunkStore<'a>,
    incarnation: Incarnation,
    /// The snapshot that the attempt began with.
    replaces: Option<Digest>,
    /// Whether the server checks each chunk before it is used again.
    repairs: bool,
    request_bytes_max: u64,
    previous_chunk_bytes: u64,
    /// The chunks of each readable image, by its indexes.
    lists: BTreeMap<Vec<ChunkId>, Vec<Chunk>>,
    by_content: BTreeMap<Digest, Chunk>,
    /// The chunks that the stream stores itself.
    own: Mutex<BTreeSet<ChunkId>>,
    /// Those that a branch has from its source.
    inherited: BTreeSet<ChunkId>,
    /// Those that were found intact in this attempt.
    intact: Mutex<BTreeSet<ChunkId>>,
    uploaded_bytes: AtomicU64,
}

/// An image whose chunks are on the server.
pub(super) struct Uploaded {
    pub chunked: Chunked,
    pub stored_bytes: u64,
    /// The database checksum of the pages as they were read.
    pub checksum: u64,
}

impl<'a> Uploader<'a> {
    /// With `repairs`, an image whose index is corrupt is no error; see [`Self::is_readable`].
    pub fn new(source: &Source<'a>, repairs: bool) -> Result<Self, StreamError> {
        let store = source.chunks();
        let images = Vec::from_iter(source.manifest.images.iter().filter_map(|image| image.chunked.as_ref()));
        let mut uploader = Self {
            store,
            incarnation: source.found.head.incarnation,
            replaces: source.snapshot.digest,
            repairs,
            request_bytes_max: source.snapshot.head.request_bytes_max.unwrap_or(limits::REQUEST_BYTES_MAX),
            previous_chunk_bytes: images.first().map_or(0, |image| image.chunk_bytes()),
            lists: BTreeMap::new(),
            by_content: BTreeMap::new(),
            own: Mutex::new(store.remote.request(|| store.snapshots.chunk_ids())?.into_iter().collect()),
            inherited: BTreeSet::new(),
            intact: Mutex::default(),
            uploaded_bytes: AtomicU64::new(0),
        };
        for image in &images {
            match store.list(image) {
                Err(StreamError::Damaged { .. }) if repairs => {}
                chunks => uploader.remember(image, chunks?),
            }
        }
        if source.snapshot.forked_from.is_some() {
            uploader.inherited = images.iter().flat_map(|image| uploader.ids(image)).collect();
        }
        Ok(uploader)
    }

    fn remember(&mut self, image: &Chunked, chunks: Vec<Chunk>) {
        self.by_content.extend(chunks.iter().map(|chunk| (chunk.content, *chunk)));
        self.lists.insert(image.indexes.clone(), chunks);
    }

    /// Whether the image is stored as chunks, and it is known which.
    pub fn is_readable(&self, image: &Image) -> bool {
        image.chunked.as_ref().is_some_and(|chunked| self.lists.contains_key(&chunked.indexes))
    }

    pub fn chunks(&self, image: &Chunked) -> &[Chunk] {
        self.lists.get(&image.indexes).map_or(&[], Vec::as_slice)
    }

    fn ids(&self, image: &Chunked) -> BTreeSet<ChunkId> {
        self.chunks(image).iter().map(|chunk| chunk.id).chain(image.indexes.iter().copied()).collect()
    }

    pub fn uploaded_bytes(&self) -> u64 {
        self.uploaded_bytes.load(Relaxed)
    }

    /// Reads the database after commit `lsn`, which has this page size, page count and checksum.
    pub fn upload(
        &mut self,
        (lsn, shape, checksum): (u64, (u32, u32), u64),
        read: ReadPages<'_>,
        report: Report<'_>,
    ) -> Result<Uploaded, StreamError> {
        let page_bytes = u64::from(shape.0);
        let chunk_bytes =
            chunk_bytes(page_bytes * u64::from(shape.1), self.previous_chunk_bytes, self.request_bytes_max);
        self.previous_chunk_bytes = chunk_bytes;
        let mut chunked = Chunked::new(lsn, shape, checksum, (chunk_bytes / page_bytes) as u32);
        let mut meter = Meter::new(chunked.database_bytes(), report);
        let mut found = BTreeMap::new();
        let mut checksum = 0;
        let upload = |position| self.upload_chunk(&chunked, position, read);
        workers::for_each(
            self.store.remote,
            &Vec::from_iter(0..chunked.count()),
            chunk_bytes,
            upload,
            |position, (chunk, page_hashes)| {
                found.insert(position, chunk);
                checksum ^= page_hashes;
                let range = chunked.range(position);
                meter.add((range.end - range.start) as usize, lsn);
            },
        )?;
        let chunks = Vec::from_iter(found.into_values());
        for entries in chunks.chunks(INDEX_ENTRIES) {
            let index = encode_index(entries);
            let id = chunk_id(&index);
            self.put(id, &index)?;
            chunked.indexes.push(id);
        }
        let stored_bytes = chunks.iter().map(|chunk| u64::from(chunk.stored_bytes)).sum();
        self.remember(&chunked, chunks);
        Ok(Uploaded { chunked, stored_bytes, checksum })
    }

    /// Returns the chunk, and its share of the database checksum.
    fn upload_chunk(&self, image: &Chunked, position: usize, read: ReadPages<'_>) -> Result<(Chunk, u64), StreamError> {
        let range = image.range(position);
        let mut pages = vec![0; (range.end - range.start) as usize];
        read(&mut pages, range.start).map_err(BindError::Io)?;
        let checksum = image.pages_of(position, &pages).fold(0, |all, (number, page)| all ^ page_hash(number, page));
        let known = self.by_content.get(&Digest::of(&pages)).filter(|chunk| self.is_stored(chunk.id));
        if let Some(chunk) = known
            && (!self.repairs || self.is_intact(chunk.id)?)
        {
            return Ok((*chunk, checksum));
        }
        let (chunk, stored) = Chunk::pack(&pages).map_err(BindError::Io)?;
        if chunk.unpack(&stored, pages.len()).is_none() {
            return Err(BindError::Io(io::Error::other("a chunk does not decompress to its pages")).into());
        }
        drop(pages);
        if known.is_some() {
            self.send(chunk.id, &stored)?
        } else {
            self.put(chunk.id, &stored)?
        }
        Ok((chunk, checksum))
    }

    /// Uploads a chunk, unless an interrupted attempt has.
    fn put(&self, id: ChunkId, stored: &[u8]) -> Result<(), StreamError> {
        if self.is_stored(id) && self.is_intact(id)? { Ok(()) } else { self.send(id, stored) }
    }

    /// Uploads a chunk and reads it back.
    fn send(&self, id: ChunkId, stored: &[u8]) -> Result<(), StreamError> {
        self.store.remote.snapshot_request(self.incarnation, |snapshots| snapshots.put_chunk(id, stored))?;
        self.uploaded_bytes.fetch_add(stored.len() as u64, Relaxed);
        self.store.verified(id)?;
        lock(&self.own).insert(id);
        lock(&self.intact).insert(id);
        Ok(())
    }

    fn is_stored(&self, id: ChunkId) -> bool {
        lock(&self.own).contains(&id) || self.inherited.contains(&id)
    }

    fn is_intact(&self, id: ChunkId) -> Result<bool, StreamError> {
        match self.check_chunk(id) {
            Err(StreamError::Damaged { .. }) => Ok(false),
            checked => checked.map(|()| true),
        }
    }

    fn check_chunk(&self, id: ChunkId) -> Result<(), StreamError> {
        let is_known = lock(&self.intact).contains(&id);
        if !is_known {
            self.store.check(id)?;
            lock(&self.intact).insert(id);
        }
        Ok(())
    }

    /// Has the server verify every chunk of an image.
    pub fn check(&self, image: &Chunked, report: Report<'_>) -> Result<(), StreamError> {
        let ids = Vec::from_iter(self.ids(image));
        let mut meter = Meter::new(ids.len() as u64 * image.chunk_bytes(), report);
        let check = |id| self.check_chunk(id);
        workers::for_each(self.store.remote, &ids, image.chunk_bytes(), check, |_, ()| {
            meter.add(image.chunk_bytes() as usize, 0)
        })
    }

    /// Replaces the snapshot, unless another machine has done so since the attempt began.
    pub fn publish(&self, manifest: &Manifest) -> Result<(), StreamError> {
        let images = manifest.images.iter().filter_map(|image| image.chunked.as_ref());
        let needed: BTreeSet<_> = images.flat_map(|image| self.ids(image)).collect();
        let own = Vec::from_iter(needed.intersection(&lock(&self.own)).copied());
        let offset = manifest.images.first().map(|image| image.boundary.offset).unwrap_or_default();
        let bytes = manifest.encode();
        let remote = self.store.remote;
        remote.snapshot_request(self.incarnation, |snapshots| {
            snapshots.publish_manifest(offset, self.replaces, &own, &bytes)
        })?;
        Ok(())
    }
}
