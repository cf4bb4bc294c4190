//! Reads the two formats that are directories: a server's backup, and the PDS's.

use super::CHUNK_BYTES;
use super::error::{RestoreError, failed};
use super::manifest::{Manifest, ManifestError};
use super::reader::{Contents, Event, FileRanges, Observer, Reader};
use crate::api::backup::PREFIX;
use crate::data_dir::cluster_file::{self, ClusterFile};
use highwater_base::Digest;
use highwater_disk::{Disk, OpenMode};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

type Write<'a> = &'a dyn Fn(&[u8], u64) -> Result<(), RestoreError>;

/// A backup of `highwater backup`.
pub struct Directory {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    /// Its manifest.
    pub manifest: Manifest,
}

/// Passes the first `bytes` of a file to `write`, with zeros for what cannot be read. Reports any difference from its
/// length and digest as damage to `path`.
fn read_file(
    disk: &dyn Disk,
    from: &Path,
    (path, bytes, digest): (&str, u64, Option<Digest>),
    write: Write<'_>,
    observe: Observer<'_>,
) -> Result<(), RestoreError> {
    let (file, mut fault) = match disk.open(from, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => (None, Some("the file is missing".to_owned())),
        opened => {
            let (length, file) = opened.and_then(|file| Ok((file.length()?, file))).map_err(failed(from))?;
            (Some(file), (length != bytes).then(|| format!("it has {length} bytes, expected {bytes}")))
        }
    };
    let mut hasher = blake3::Hasher::new();
    for offset in (0..bytes).step_by(CHUNK_BYTES as usize) {
        let mut chunk = vec![0; CHUNK_BYTES.min(bytes - offset) as usize];
        if let Some(Err(error)) = file.as_ref().map(|file| file.read_at(&mut chunk, offset)) {
            fault.get_or_insert(error.to_string());
        }
        hasher.update(&chunk);
        write(&chunk, offset)?;
        observe(Event::Copied(chunk.len() as u64))?;
    }
    if digest.is_some_and(|digest| digest.0 != *hasher.finalize().as_bytes()) {
        fault.get_or_insert("its checksum does not match the manifest".to_owned());
    }
    fault.map_or(Ok(()), |what| observe(Event::Damaged(path, RestoreError::Damaged { path: from.to_owned(), what })))
}

fn writer(disk: &dyn Disk, path: PathBuf) -> Result<impl Fn(&[u8], u64) -> Result<(), RestoreError>, RestoreError> {
    let file = disk.open(&path, OpenMode::Write).map_err(failed(&path))?;
    Ok(move |bytes: &[u8], offset| file.write_at(bytes, offset).map_err(failed(&path)))
}

impl Directory {
    /// Reads its manifest.
    /// # Errors
    /// [`ManifestError`].
    pub fn open(disk: &Arc<dyn Disk>, root: &Path) -> Result<Self, ManifestError> {
        Ok(Self { disk: Arc::clone(disk), root: root.to_owned(), manifest: Manifest::read(&**disk, root)? })
    }

    /// Checks that it omits no group, and that its cluster file agrees with its manifest.
    /// # Errors
    /// [`RestoreError`].
    pub fn check_whole(&self) -> Result<(), RestoreError> {
        let Manifest { absent, groups, .. } = &self.manifest;
        if !absent.is_empty() {
            return Err(RestoreError::Absent { absent: absent.iter().map(|absent| absent.group.clone()).collect() });
        }
        match ClusterFile::read(&*self.disk, &self.root)? {
            Some(cluster) if cluster.groups == *groups => Ok(()),
            Some(cluster) => Err(RestoreError::Groups { cluster: cluster.groups, manifest: *groups }),
            None => Err(RestoreError::Damaged {
                path: self.root.join(cluster_file::NAME),
                what: "the file is missing".to_owned(),
            }),
        }
    }

    fn read(&self, path: &str, write: Write<'_>, observe: Observer<'_>) -> Result<(), RestoreError> {
        let from = self.root.join(path);
        let entry = self.manifest.file(path).ok_or_else(|| failed(&from)(io::ErrorKind::NotFound.into()))?;
        read_file(&*self.disk, &from, (path, entry.bytes, Some(entry.digest)), write, observe)
    }
}

impl From<&Manifest> for Contents {
    fn from(manifest: &Manifest) -> Self {
        let Manifest { cluster_id, node, groups, began_ms, absent, files } = manifest.clone();
        let files: BTreeMap<_, _> = files.into_iter().map(|entry| (entry.path, entry.bytes)).collect();
        Self { cluster_id, node, groups, began_ms, absent, incomplete: Vec::new(), files }
    }
}

impl Reader for Directory {
    fn describe(&self) -> Contents {
        Contents::from(&self.manifest)
    }

    fn copy(&self, paths: &[&str], disk: &dyn Disk, to: &Path, observe: Observer<'_>) -> Result<(), RestoreError> {
        paths.iter().try_for_each(|path| self.read(path, &writer(disk, to.join(path))?, observe))
    }

    fn copy_ranges(
        &self,
        wanted: &FileRanges,
        disk: &dyn Disk,
        to: &Path,
        observe: Observer<'_>,
    ) -> Result<(), RestoreError> {
        for (path, ranges) in wanted {
            let from = self.root.join(path);
            // What cannot be read stays blank, and fails its blocks' checksums.
            let file = match self.disk.open(&from, OpenMode::Read) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened.map_err(failed(&from))?,
            };
            let write = writer(disk, to.join(path))?;
            for range in ranges {
                for offset in range.clone().step_by(CHUNK_BYTES as usize) {
                    let mut chunk = vec![0; CHUNK_BYTES.min(range.end - offset) as usize];
                    if let Err(error) = file.read_at(&mut chunk, offset) {
                        observe(Event::Damaged(
                            path,
                            RestoreError::Damaged { path: from.clone(), what: error.to_string() },
                        ))?;
                    }
                    write(&chunk, offset)?;
                    observe(Event::Copied(chunk.len() as u64))?;
                }
            }
        }
        Ok(())
    }

    fn check_in_place(&self, observe: Observer<'_>) -> Result<Option<&Path>, RestoreError> {
        self.manifest.files.iter().try_for_each(|entry| self.read(&entry.path, &|_, _| Ok(()), observe))?;
        Ok(Some(&self.root))
    }
}

/// A backup of `highwater pds backup`. It has no manifest, and its files have checksums of their own.
pub struct PdsDirectory {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    files: BTreeMap<String, u64>,
}

impl PdsDirectory {
    /// Lists its files.
    /// # Errors
    /// Any I/O error.
    pub fn open(disk: &Arc<dyn Disk>, root: &Path) -> io::Result<Self> {
        let mut files = BTreeMap::new();
        let mut unread = disk.list(root)?;
        while let Some(name) = unread.pop() {
            let path = root.join(&name);
            match disk.list(&path) {
                Ok(children) => unread.extend(children.iter().map(|child| format!("{name}/{child}"))),
                Err(_) => drop(files.insert(format!("{PREFIX}{name}"), disk.open(&path, OpenMode::Read)?.length()?)),
            }
        }
        Ok(Self { disk: Arc::clone(disk), root: root.to_owned(), files })
    }
}

impl Reader for PdsDirectory {
    fn describe(&self) -> Contents {
        Contents { files: self.files.clone(), ..Contents::default() }
    }

    fn copy(&self, paths: &[&str], disk: &dyn Disk, to: &Path, observe: Observer<'_>) -> Result<(), RestoreError> {
        for path in paths {
            let from = self.root.join(&path[PREFIX.len()..]);
            read_file(&*self.disk, &from, (path, self.files[*path], None), &writer(disk, to.join(path))?, observe)?;
        }
        Ok(())
    }
}
