//! Downloads a restore point. It needs only read access to the bucket.

use super::bucket::Bucket;
use super::error::Error;
use super::manifest::{Files, Manifest, Range, length};
use super::point::Point;
use crate::backup::restore::{check_empty, finish};
use crate::backup::{self, AbsentGroup, Entry};
use crate::data_dir::cluster_file::{self, ClusterFile};
use highwater_base::{Digest, NodeId, Random, planted};
use highwater_disk::{Disk, OpenMode, create_directory_durably};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

/// The file that marks a directory as an unfinished restore.
const MARKER: &str = "restoring";
/// Ranges of one pack share a request up to this size. Each worker holds one.
const REQUEST_BYTES_MAX: u64 = 4 << 20;
const WORKERS: usize = 8;

/// A range to download, and its place in its file.
struct Wanted<'a> {
    range: Range,
    path: &'a str,
    offset: u64,
}

/// A restore point whose manifest has been read.
pub struct Backup {
    bucket: Bucket,
    point: Point,
    manifest: Manifest,
    files: Files,
    /// The number of concurrent requests.
    pub workers: usize,
}

impl Backup {
    /// Reads a point's manifest.
    /// # Errors
    /// It is corrupt or missing, the key is wrong, or the bucket failed.
    pub fn open(bucket: &Bucket, point: Point) -> Result<Self, Error> {
        let manifest = bucket.manifest(&point)?;
        let mut files = Files::new();
        for part in manifest.parts.values() {
            files.append(&mut bucket.files(point.run.history, part)?);
        }
        Ok(Self { bucket: bucket.clone(), point, manifest, files, workers: WORKERS })
    }

    /// What keeps it from being a complete backup.
    #[must_use]
    pub fn defects(&self) -> Vec<String> {
        self.manifest.defects()
    }

    /// Its contents, as a backup directory would list them. The digests are zero, since only ranges have one.
    #[must_use]
    pub fn contents(&self) -> backup::Manifest {
        let Manifest { cluster_id, node, groups, parts, .. } = &self.manifest;
        let empty = parts.iter().filter(|(name, part)| part.files.is_empty() && *name != "pds");
        let absent =
            empty.filter_map(|(name, part)| Some(AbsentGroup { group: name.clone(), why: part.fault.clone()? }));
        let files = self.files.iter().map(|(path, ranges)| Entry {
            path: path.clone(),
            bytes: length(ranges),
            digest: Digest([0; 32]),
        });
        backup::Manifest {
            cluster_id: cluster_id.clone(),
            node: *node,
            groups: *groups,
            began_ms: self.point.time.0,
            absent: absent.collect(),
            files: files.collect(),
        }
    }

    /// Restores it, as [`backup::restore()`] does, into a directory that is empty or holds an interrupted restore.
    /// Returns the bytes that were already there. `progress` receives the number of bytes done.
    /// # Errors
    /// [`Error`]. No server starts on the directory, and another restore continues in it.
    pub fn restore(
        &self,
        disk: &Arc<dyn Disk>,
        data: &Path,
        random: &mut dyn Random,
        progress: &mut dyn FnMut(u64),
    ) -> Result<u64, Error> {
        let failed = Error::io(data);
        let marker = data.join(MARKER);
        let is_unfinished =
            disk.exists(&marker).map_err(&failed)? && !disk.exists(&data.join(cluster_file::NAME)).map_err(&failed)?;
        if !is_unfinished {
            check_empty(&**disk, data)?;
        }
        create_directory_durably(&**disk, data).map_err(&failed)?;
        let lock = disk.open(&marker, OpenMode::Create).map_err(&failed)?;
        if !lock.try_lock().map_err(&failed)? {
            return Err(Error::InUse(data.to_owned()));
        }
        disk.sync_directory(data).map_err(&failed)?;
        for folder in ["store", "pds", "wal"] {
            self.remove_others(&**disk, data, folder).map_err(&failed)?;
        }
        let kept_bytes = self.download(&**disk, data, progress)?;
        let backup::Manifest { cluster_id, node, groups, absent, .. } = self.contents();
        finish(
            disk,
            data,
            ClusterFile { cluster_id, node: NodeId(node), groups, bootstrapped: true },
            &absent,
            random,
        )?;
        disk.remove(&marker).map_err(&failed)?;
        disk.sync_directory(data).map_err(&failed)?;
        Ok(kept_bytes)
    }

    /// Removes what an interrupted restore, perhaps of another point, left at `name` and this one does not have.
    fn remove_others(&self, disk: &dyn Disk, data: &Path, name: &str) -> io::Result<()> {
        let path = data.join(name);
        if self.files.contains_key(name) || !disk.exists(&path)? {
            return Ok(());
        }
        let Ok(children) = disk.list(&path) else { return disk.remove(&path) };
        for child in children {
            self.remove_others(disk, data, &format!("{name}/{child}"))?;
        }
        disk.sync_directory(&path)?;
        if disk.list(&path)?.is_empty() {
            disk.remove_directory(&path)?;
        }
        Ok(())
    }

    /// Writes its files durably below `folder`, and verifies every byte. Returns the bytes that were already there.
    /// # Errors
    /// A pack is corrupt or missing, or the bucket or the disk failed.
    pub fn download(&self, disk: &dyn Disk, folder: &Path, progress: &mut dyn FnMut(u64)) -> Result<u64, Error> {
        let folders =
            BTreeSet::from_iter(self.files.keys().filter_map(|path| folder.join(path).parent().map(PathBuf::from)));
        for folder in &folders {
            create_directory_durably(disk, folder).map_err(Error::io(folder))?;
        }
        let mut wanted = Vec::new();
        let mut kept_bytes = 0;
        for (path, ranges) in &self.files {
            kept_bytes += prepare(disk, folder, path, ranges, &mut wanted).map_err(Error::io(&folder.join(path)))?;
            progress(kept_bytes);
        }
        wanted.sort_by_key(|wanted| (wanted.range.pack, wanted.range.offset));
        self.fetch_all(disk, folder, &requests(&wanted), &mut |bytes| progress(kept_bytes + bytes))?;
        for path in self.files.keys().map(|path| folder.join(path)) {
            disk.open(&path, OpenMode::Write).and_then(|file| file.sync_all()).map_err(Error::io(&path))?;
        }
        for folder in &folders {
            disk.sync_directory(folder).map_err(Error::io(folder))?;
        }
        Ok(kept_bytes)
    }

    fn fetch_all(
        &self,
        disk: &dyn Disk,
        folder: &Path,
        requests: &[&[Wanted<'_>]],
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), Error> {
        let next = &AtomicUsize::new(0);
        let (sender, results) = mpsc::channel();
        std::thread::scope(|scope| {
            for _ in 0..self.workers.max(1) {
                let sender = sender.clone();
                scope.spawn(planted::inherit(move || {
                    while let Some(request) = requests.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let fetched = self.fetch(disk, folder, request);
                        if fetched.is_err() {
                            next.store(requests.len(), Ordering::Relaxed);
                        }
                        drop(sender.send(fetched));
                    }
                }));
            }
            drop(sender);
            let mut done = 0;
            for fetched in results {
                done += fetched?;
                progress(done);
            }
            Ok(())
        })
    }

    fn fetch(&self, disk: &dyn Disk, folder: &Path, request: &[Wanted<'_>]) -> Result<u64, Error> {
        let ranges = Vec::from_iter(request.iter().map(|wanted| wanted.range));
        self.bucket.read_ranges(self.point.run.history, &ranges, &mut |index, bytes| {
            let path = folder.join(request[index].path);
            let file = disk.open(&path, OpenMode::Write).map_err(Error::io(&path))?;
            file.write_at(bytes, request[index].offset).map_err(Error::io(&path))?;
            file.start_writeback();
            Ok(())
        })?;
        Ok(length(&ranges))
    }
}

/// Creates a file if necessary, and adds the ranges that it lacks to `wanted`. Returns the bytes that it has.
fn prepare<'a>(
    disk: &dyn Disk,
    folder: &Path,
    path: &'a str,
    ranges: &[Range],
    wanted: &mut Vec<Wanted<'a>>,
) -> io::Result<u64> {
    let file = disk.open(&folder.join(path), OpenMode::Create)?;
    let found = file.length()?;
    if found > length(ranges) {
        file.set_length(length(ranges))?;
    }
    let mut offset = 0;
    let mut kept_bytes = 0;
    for range in ranges {
        let end = offset + u64::from(range.bytes);
        let mut bytes = vec![0; if end <= found { range.bytes as usize } else { 0 }];
        file.read_exact_at(&mut bytes, offset)?;
        if Digest::of(&bytes) == range.digest {
            kept_bytes += end - offset;
        } else {
            wanted.push(Wanted { range: *range, path, offset });
        }
        offset = end;
    }
    Ok(kept_bytes)
}

/// Groups sorted ranges into requests.
fn requests<'a>(mut wanted: &'a [Wanted<'a>]) -> Vec<&'a [Wanted<'a>]> {
    let mut requests = Vec::new();
    while let Some(Wanted { range: first, .. }) = wanted.first() {
        let fits = |Wanted { range, .. }: &&Wanted<'_>| {
            range.pack == first.pack
                && u64::from(range.offset - first.offset) + u64::from(range.bytes) <= REQUEST_BYTES_MAX
        };
        let (request, rest) = wanted.split_at(wanted.iter().take_while(fits).count().max(1));
        requests.push(request);
        wanted = rest;
    }
    requests
}
