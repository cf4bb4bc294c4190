//! The objects under one prefix: their names, and reading and writing them.

use super::cipher::{Cipher, Key, Salt, Version, draw_salt};
use super::error::Error;
use super::listing::Listing;
use super::manifest::{Files, Manifest, PackId, Part, Range, are_valid};
use super::point::Point;
use super::timeout::WithTimeout;
use super::writer::history_name;
use crate::api::offsite::History;
use bytes::Bytes;
use highwater_base::planted::{Bug, active};
use highwater_base::{Digest, wire};
use highwater_store::{ColdError, ColdTier};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The object that names the prefix's cluster. Its copies and restores have the same ID.
const OWNER: &str = "offsite-owner";
const OWNER_BYTES_MAX: u64 = 4 << 10;
/// Written and deleted to test the credentials.
const PROBE: &str = "offsite-probe";
pub(super) const WORKERS: usize = 8;
pub(super) const POINTS: &str = "points";
/// The limit on a manifest, far above that of a cluster with the most groups and spools.
const OBJECT_BYTES_MAX: u64 = 256 << 20;

#[derive(Default)]
pub(super) struct Counters {
    pub requests: AtomicU64,
    pub uploads: AtomicU64,
    pub uploaded_bytes: AtomicU64,
}

/// A prefix of a bucket, or a directory, with its key.
#[derive(Clone)]
pub struct Bucket {
    store: Arc<dyn ColdTier>,
    pub(super) cipher: Cipher,
    pub(super) counters: Arc<Counters>,
    /// The number of concurrent downloads.
    pub(super) workers: usize,
}

pub(super) fn point_name(point: &Point) -> String {
    format!("{POINTS}/{}", point.name())
}

fn packs_folder(history: History) -> String {
    format!("{}/packs", history_name(history))
}

pub(super) fn pack_name(history: History, pack: PackId) -> String {
    format!("{}/{:032x}", packs_folder(history), u128::from_be_bytes(pack))
}

impl Bucket {
    /// Sends no request. Without a key, objects are not encrypted.
    #[must_use]
    pub fn new(store: Arc<dyn ColdTier>, key: Option<Key>) -> Self {
        Self { store, cipher: Cipher(key), counters: Arc::default(), workers: 1 }
    }

    /// The same bucket, whose calls fail after `timeout` without progress, even on a hung mount.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { store: Arc::new(WithTimeout::new(Arc::clone(&self.store), timeout)), ..self.clone() }
    }

    /// The same bucket for a server. `timeout` applies if the store has none of its own.
    pub(super) fn for_service(&self, timeout: Duration) -> Self {
        if self.store.can_hang() { self.with_timeout(timeout) } else { Self { workers: WORKERS, ..self.clone() } }
    }

    /// Checks that objects can be written, without taking the prefix.
    /// # Errors
    /// The bucket's.
    pub fn check_writable(&self) -> Result<(), Error> {
        if self.read(PROBE, 0, 1).is_err() {
            self.put(PROBE, Bytes::from_static(b"\n"))?;
        }
        // A bucket with a retention policy refuses this, and also another write of the same name.
        drop(self.delete(PROBE));
        Ok(())
    }

    /// Its URL.
    #[must_use]
    pub fn url(&self) -> String {
        self.store.place()
    }

    /// Checks that the prefix is unused, or has this key and cluster. Returns whether it is used.
    /// # Errors
    /// `OtherCluster`, an error about the key, or the bucket's.
    pub fn check_owner(&self, cluster_id: Option<&str>) -> Result<bool, Error> {
        match self.read_object::<String>(OWNER, OWNER_BYTES_MAX) {
            Ok(owner) if Some(owner.as_str()) == cluster_id => Ok(true),
            Ok(owner) => Err(Error::OtherCluster { url: self.url(), owner }),
            Err(Error::Missing(_) | Error::Corrupt(_)) => {
                // Backups that have lost this object still belong to their cluster and key.
                let points = self.points()?;
                let mut manifests = points.iter().rev().map(|point| self.manifest(point));
                let intact = manifests.find(|read| !read.as_ref().is_err_and(Error::is_damage));
                let Some(manifest) = intact.or_else(|| Some(self.manifest(points.last()?))) else { return Ok(false) };
                match manifest?.cluster_id {
                    owner if Some(owner.as_str()) == cluster_id => Ok(false),
                    owner => Err(Error::OtherCluster { url: self.url(), owner }),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// As [`Self::check_owner`], and takes an unused prefix. `draw` returns secure random numbers.
    /// # Errors
    /// As [`Self::check_owner`].
    pub fn claim(&self, cluster_id: &str, draw: &mut dyn FnMut() -> u64) -> Result<(), Error> {
        if !self.check_owner(Some(cluster_id))? {
            self.put_object(OWNER, Version::One, &draw_salt(draw), &cluster_id)?;
        }
        Ok(())
    }

    /// All restore points, by their time.
    /// # Errors
    /// The bucket's.
    pub fn points(&self) -> Result<Vec<Point>, Error> {
        Ok(self.listing()?.points)
    }

    pub(super) fn listing(&self) -> Result<Listing, Error> {
        Ok(Listing::parse(self.list(POINTS)?))
    }

    /// Writes objects that say all by their names, unless they exist. A bucket with a retention policy refuses a second write.
    pub(super) fn put_markers(&self, folder: &str, names: impl IntoIterator<Item = String>) -> Result<(), Error> {
        let listed = self.list(folder)?;
        for name in names.into_iter().filter(|name| listed.iter().all(|(other, _)| other != name)) {
            self.put(&format!("{folder}/{name}"), Bytes::from_static(b"\n"))?;
        }
        Ok(())
    }

    /// Whether an object exists. It reads one byte.
    pub(super) fn has(&self, name: &str) -> Result<bool, Error> {
        match self.read(name, 0, 1) {
            Err(Error::Missing(_)) => Ok(false),
            read => read.map(|_| true),
        }
    }

    /// Whether it is a directory, whose objects can vanish and return with a mount.
    pub(super) fn is_directory(&self) -> bool {
        self.url().starts_with("file://")
    }

    /// The packs of a history with their sizes, including unfinished ones.
    pub(super) fn packs(&self, history: History) -> Result<BTreeMap<PackId, u64>, Error> {
        let parse = |(name, bytes): (String, u64)| {
            Some((u128::from_str_radix(name.trim_end_matches(".tmp"), 16).ok()?.to_be_bytes(), bytes))
        };
        Ok(self.list(&packs_folder(history))?.into_iter().filter_map(parse).collect())
    }

    pub(super) fn manifest(&self, point: &Point) -> Result<Manifest, Error> {
        let name = point_name(point);
        let manifest: Manifest = self.read_object(&name, point.bytes)?;
        if manifest.is_valid() { Ok(manifest) } else { Err(Error::Corrupt(name)) }
    }

    /// All files of a part, including those in its pages. `lost` gets the error of each page without an intact copy.
    pub(super) fn files(&self, history: History, part: &Part, lost: &mut Vec<Error>) -> Result<Files, Error> {
        let mut files = part.files.clone();
        for copies in part.pages.chunk_by(|one, other| one.digest == other.digest) {
            let page = match (self.page(history, &copies[0]), copies.get(1)) {
                (Err(error), Some(second)) if error.is_damage() => self.page(history, second),
                (page, _) => page,
            };
            match page {
                Err(error) if error.is_damage() => lost.push(error),
                page => files.append(&mut page?),
            }
        }
        Ok(files)
    }

    pub(super) fn page(&self, history: History, page: &Range) -> Result<Files, Error> {
        let files = self.read_ranges(history, &[*page])?.remove(0)?;
        wire::decode(&files).ok().filter(are_valid).ok_or_else(|| Error::Corrupt(pack_name(history, page.pack)))
    }

    /// Reads ranges of one pack, which are in order, with one request. Returns the verified bytes of each, or why they
    /// are lost.
    pub(super) fn read_ranges(&self, history: History, ranges: &[Range]) -> Result<Vec<Result<Bytes, Error>>, Error> {
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return Ok(Vec::new()) };
        let name = pack_name(history, first.pack);
        let start = |range: &Range| (range.offset - first.offset) as usize;
        let end = |range: &Range| start(range) + range.stored_bytes as usize + self.cipher.tag_bytes();
        let stored = match self.read(&name, first.offset.into(), end(last) as u64) {
            Err(Error::Missing(_)) => return Ok(ranges.iter().map(|_| Err(Error::Missing(name.clone()))).collect()),
            stored => stored?,
        };
        let open = |range: &Range| {
            let mut bytes = stored.get(start(range)..end(range))?.to_vec();
            self.cipher.decrypt(&range.pack, "", range.offset, &mut bytes)?;
            bytes.truncate(range.stored_bytes as usize);
            if range.is_compressed() {
                let plain = zstd::bulk::decompress(&bytes, range.bytes as usize).ok();
                bytes = plain.filter(|plain| plain.len() == range.bytes as usize)?;
            }
            let is_intact = Digest::of(&bytes) == range.digest || active(Bug::OffsiteTrustsBytes);
            is_intact.then(|| Bytes::from(bytes))
        };
        Ok(ranges.iter().map(|range| open(range).ok_or_else(|| Error::Corrupt(name.clone()))).collect())
    }

    pub(super) fn read_object<T: DeserializeOwned>(&self, name: &str, bytes_max: u64) -> Result<T, Error> {
        let stored = self.read(name, 0, bytes_max.clamp(1, OBJECT_BYTES_MAX))?;
        wire::decode(&self.cipher.open_object(name, &stored)?).map_err(|_| Error::Corrupt(name.to_owned()))
    }

    /// Returns its size.
    pub(super) fn put_manifest(&self, point: &Point, salt: &Salt, manifest: &Manifest) -> Result<u64, Error> {
        self.put_object(&point_name(point), manifest.version(), salt, manifest)
    }

    /// Returns its size.
    pub(super) fn put_object(
        &self,
        name: &str,
        version: Version,
        salt: &Salt,
        value: &impl Serialize,
    ) -> Result<u64, Error> {
        let object = self.cipher.frame_object(name, version, salt, &wire::encode(&[], value));
        let bytes = object.len() as u64;
        self.put(name, object.into()).map(|()| bytes)
    }

    pub(super) fn put(&self, name: &str, mut object: Bytes) -> Result<(), Error> {
        let bytes = object.len() as u64;
        let written = self.counted().put(name, bytes, &mut || Ok(std::mem::take(&mut object)));
        written.map_err(|error| self.failed("write to", &error))?;
        self.counters.uploads.fetch_add(1, Ordering::Relaxed);
        self.counters.uploaded_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, Error> {
        self.counted().read(name, offset, length).map_err(|error| match error {
            ColdError::Missing => Error::Missing(name.to_owned()),
            other => self.failed("read", &other),
        })
    }

    pub(super) fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Error> {
        self.counted().list(folder).map_err(|error| self.failed("list", &error))
    }

    pub(super) fn delete(&self, name: &str) -> Result<(), Error> {
        self.counted().delete(name).map_err(|error| self.failed("delete from", &error))
    }

    fn counted(&self) -> &dyn ColdTier {
        self.counters.requests.fetch_add(1, Ordering::Relaxed);
        &*self.store
    }

    fn failed(&self, action: &'static str, error: &ColdError) -> Error {
        Error::Bucket { action, url: self.url(), why: error.to_string() }
    }
}
