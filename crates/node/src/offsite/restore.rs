//! Reads a restore point as a backup. It needs only read access to the bucket.

use super::bucket::{Bucket, WORKERS};
use super::error::Error;
use super::manifest::{Files, Manifest, Part, length};
use super::point::Point;
use crate::backup::error::failed;
use crate::backup::reader::{Contents, Event, FileRanges, Observer, Reader, is_payload, store_folder};
use crate::backup::{self, AbsentGroup, Entry, RestoreError, RestoreOptions};
use crate::runtime::meta::Meta;
use crate::services::pds::machine::PdsState;
use bytes::Bytes;
use highwater_base::{Digest, Random};
use highwater_cluster::PartitionId;
use highwater_disk::{Disk, OpenMode};
use std::path::Path;
use std::sync::Arc;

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
        let mut lost = Vec::new();
        let backup = Self::of_manifest(bucket, point, bucket.manifest(&point)?, &mut lost)?;
        lost.pop().map_or(Ok(backup), Err)
    }

    fn of_manifest(
        bucket: &Bucket,
        point: Point,
        mut manifest: Manifest,
        lost: &mut Vec<Error>,
    ) -> Result<Self, Error> {
        let mut files = Files::new();
        for part in manifest.parts.values_mut() {
            let before = lost.len();
            files.append(&mut bucket.files(point.run.history, part, lost)?);
            if let Some(error) = lost.get(before) {
                part.fault.get_or_insert(format!("a list of its files is lost, because {error}"));
            }
        }
        Ok(Self { bucket: bucket.clone(), point, manifest, files, workers: WORKERS })
    }

    /// As [`Self::open`], but a partition whose index or manifest is damaged comes from the newest earlier point that
    /// has those intact. [`Self::defects`] names it.
    /// # Errors
    /// As [`Self::open`], if no manifest is intact.
    pub fn salvage(bucket: &Bucket, point: Point) -> Result<Self, Error> {
        let mut earlier = bucket.points()?;
        earlier.retain(|other| point.follows(other));
        earlier.sort_by_key(Point::order);
        let mut next_earlier = || {
            while let Some(other) = earlier.pop() {
                match bucket.manifest(&other) {
                    Err(error) if error.is_damage() => {}
                    read => return read.map(|manifest| Some((other, manifest))),
                }
            }
            Ok(None)
        };
        let older = |other: Point, error: &Error| Some(format!("it is the older copy of {other}, because {error}"));
        let mut manifest = match bucket.manifest(&point) {
            Err(error) if error.is_damage() => {
                let Some((other, mut manifest)) = next_earlier()? else { return Err(error) };
                for part in manifest.parts.values_mut() {
                    part.fault = older(other, &error);
                }
                manifest
            }
            read => read?,
        };
        let damage = |part: &Part| {
            let vital = part.files.iter().filter(|(path, _)| !is_payload(path)).flat_map(|(_, ranges)| ranges);
            match bucket.download(point.run.history, &Vec::from_iter(vital.copied()), &mut |_, bytes| bytes.map(drop)) {
                Err(error) if error.is_damage() => Ok(Some(error)),
                read => read.map(|()| None),
            }
        };
        let mut damaged = Vec::new();
        for (name, part) in &manifest.parts {
            damaged.extend(damage(part)?.map(|error| (name.clone(), error)));
        }
        while !damaged.is_empty()
            && let Some((other, mut candidates)) = next_earlier()?
        {
            for (name, error) in std::mem::take(&mut damaged) {
                let is_other = |part: &Part| !part.files.is_empty() && part.files != manifest.parts[&name].files;
                match candidates.parts.remove(&name).filter(is_other) {
                    Some(part) if damage(&part)?.is_none() => {
                        manifest.parts.insert(name, Part { fault: older(other, &error), ..part });
                    }
                    _ => damaged.push((name, error)),
                }
            }
        }
        Self::of_manifest(bucket, point, manifest, &mut Vec::new())
    }

    /// What keeps it from being a complete backup.
    #[must_use]
    pub fn defects(&self) -> Vec<String> {
        self.manifest.defects()
    }

    /// Reads one small file, if it has it.
    /// # Errors
    /// A pack is corrupt or missing, or the bucket failed.
    pub fn read_file(&self, path: &str) -> Result<Option<Bytes>, Error> {
        self.files.get(path).map(|ranges| self.bucket.read_file(self.point.run.history, ranges)).transpose()
    }

    /// The highest firehose sequence number that its PDS could have issued, if it has a checkpoint of one.
    /// # Errors
    /// As [`Self::read_file`].
    pub fn firehose_ceiling(&self) -> Result<Option<u64>, Error> {
        self.bucket.with_index(self.point.run.history, &self.files, &store_folder(PartitionId::Pds), |store| {
            let (meta, applied) = store.read_index(PartitionId::Pds.owner()).ok()?.meta();
            let machine = PdsState::decode(&Meta::decode_pds(meta, applied).ok()?.machine).ok()?;
            Some(machine.state.sequence.ceiling())
        })
    }

    /// Restores it with [`backup::restore_from`], and returns the bytes that an interrupted restore had left.
    /// # Errors
    /// [`Error`]. No server starts on the directory, and another restore continues in it.
    pub fn restore(
        &self,
        disk: &Arc<dyn Disk>,
        data: &Path,
        random: &mut dyn Random,
        progress: &mut dyn FnMut(u64),
    ) -> Result<u64, Error> {
        let restored =
            backup::restore_from(self, disk, data, &RestoreOptions::default(), random, &mut |bytes, _| progress(bytes));
        Ok(restored.map_err(Error::of_restore)?.resumed_bytes)
    }
}

impl Reader for Backup {
    fn describe(&self) -> Contents {
        let Manifest { cluster_id, node, groups, parts, .. } = &self.manifest;
        let faults = |is_empty| {
            let parts = parts.iter().filter(|(_, part)| part.files.is_empty() == is_empty);
            parts
                .filter_map(|(name, part)| Some(AbsentGroup { group: name.clone(), why: part.fault.clone()? }))
                .collect()
        };
        Contents {
            cluster_id: cluster_id.clone(),
            node: *node,
            groups: *groups,
            began_ms: self.point.time.0,
            absent: faults(true),
            incomplete: faults(false),
            files: self.files.iter().map(|(path, ranges)| (path.clone(), length(ranges))).collect(),
        }
    }

    fn copy(&self, paths: &[&str], disk: &dyn Disk, to: &Path, observe: Observer<'_>) -> Result<(), RestoreError> {
        let mut wanted = Vec::new();
        let mut targets = Vec::new();
        for name in paths {
            let path = to.join(name);
            let file = disk.open(&path, OpenMode::Read).map_err(failed(&path))?;
            let found = file.length().map_err(failed(&path))?;
            let mut offset = 0;
            for range in self.files.get(*name).into_iter().flatten() {
                let end = offset + u64::from(range.bytes);
                let mut bytes = vec![0; if end <= found { range.bytes as usize } else { 0 }];
                file.read_exact_at(&mut bytes, offset).map_err(failed(&path))?;
                if Digest::of(&bytes) == range.digest {
                    observe(Event::Kept(end - offset))?;
                } else {
                    wanted.push(*range);
                    targets.push((name, offset));
                }
                offset = end;
            }
        }
        let mut bucket = self.bucket.clone();
        bucket.workers = self.workers;
        let downloaded = bucket.download(self.point.run.history, &wanted, &mut |index, bytes| {
            let (name, offset) = targets[index];
            // Zeros, because an interrupted restore of another point may have left valid blocks there.
            let blank = |()| Bytes::from(vec![0; wanted[index].bytes as usize]);
            let bytes = bytes.or_else(|error| observe(Event::Damaged(name, error.into_restore())).map(blank))?;
            let path = to.join(name);
            let file = disk.open(&path, OpenMode::Write).map_err(Error::io(&path))?;
            file.write_at(&bytes, offset).map_err(Error::io(&path))?;
            file.start_writeback();
            Ok(observe(Event::Copied(bytes.len() as u64))?)
        });
        downloaded.map_err(Error::into_restore)
    }

    fn copy_ranges(
        &self,
        wanted: &FileRanges,
        disk: &dyn Disk,
        to: &Path,
        observe: Observer<'_>,
    ) -> Result<(), RestoreError> {
        let mut stored = Vec::new();
        // For each stored range: its file, its offset there, and the wanted positions that overlap it.
        let mut targets = Vec::new();
        for (name, positions) in wanted {
            let mut offset = 0;
            for range in self.files.get(name).into_iter().flatten() {
                let end = offset + u64::from(range.bytes);
                let first = positions.partition_point(|position| position.end <= offset);
                let count = positions[first..].partition_point(|position| position.start < end);
                if count > 0 {
                    stored.push(*range);
                    targets.push((name, offset, &positions[first..first + count]));
                }
                offset = end;
            }
        }
        let mut bucket = self.bucket.clone();
        bucket.workers = self.workers;
        let downloaded = bucket.download(self.point.run.history, &stored, &mut |index, bytes| {
            let (name, offset, positions) = targets[index];
            let bytes = match bytes {
                Ok(bytes) => bytes,
                Err(error) => return Ok(observe(Event::Damaged(name, error.into_restore()))?),
            };
            let path = to.join(name);
            let file = disk.open(&path, OpenMode::Write).map_err(Error::io(&path))?;
            for position in positions {
                let start = position.start.max(offset);
                let part = &bytes[(start - offset) as usize..bytes.len().min((position.end - offset) as usize)];
                file.write_at(part, start).map_err(Error::io(&path))?;
                observe(Event::Copied(part.len() as u64))?;
            }
            Ok(())
        });
        downloaded.map_err(Error::into_restore)
    }
}

// Hidden methods keep released names working.
impl Backup {
    #[doc(hidden)]
    #[must_use]
    pub fn contents(&self) -> backup::Manifest {
        let Contents { cluster_id, node, groups, began_ms, absent, files, .. } = self.describe();
        let files = files.into_iter().map(|(path, bytes)| Entry { path, bytes, digest: Digest([0; 32]) }).collect();
        backup::Manifest { cluster_id, node, groups, began_ms, absent, files }
    }

    #[doc(hidden)]
    pub fn download(&self, disk: &dyn Disk, folder: &Path, progress: &mut dyn FnMut(u64)) -> Result<u64, Error> {
        backup::restore_files(self, disk, folder, &|_| true, progress).map_err(Error::of_restore)
    }
}
