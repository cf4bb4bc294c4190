//! Makes a mirror from the source, and repairs or retires one that cannot be used.

use crate::formats::layout::MIRROR;
use crate::formats::meta::Checkpoint;
use crate::formats::record::COMPRESSION_LEVEL;
use crate::frontend::capture::advice;
use crate::frontend::capture::context::{Context, Result};
use crate::frontend::capture::mirror::own::OwnMirror;
use crate::frontend::capture::mirror::stage::mark_as_wal;
use crate::frontend::capture::mirror::state::State;
use crate::frontend::capture::source::{Source, Target, View};
use crate::local::bind::fresh::empty_page;
use crate::local::bind::{self, BindOptions};
use crate::local::engine::open::{Recovery, open_meta, remove_if_exists};
use crate::local::engine::pages::PageTable;
use crate::local::engine::{Layout, wall};
use crate::remote::replicator::{StreamError, bind_with};
use crate::sys::permissions;
use highwater_client::code::Code;
use highwater_disk::{Disk, File, OpenMode, create_directory_durably};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fs, io};

/// The size of the first commit is estimated from this many samples.
const SAMPLES: u32 = 32;
const SAMPLE_BYTES: usize = 64 << 10;
/// SQLite's default, for a file that is still empty.
const BLANK_PAGE_SIZE: u32 = 4_096;

/// When a source without a stream was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::frontend::capture) enum Arrival {
    BeforeStart,
    DuringRun,
}

/// Binds a copy of the source to an empty stream. Returns `false` if the source has no commit.
///
/// A failure leaves nothing behind, since the disk may be full.
pub(in crate::frontend::capture) fn upload(
    context: &Context,
    url: &str,
    source: &Source,
    arrival: Arrival,
) -> Result<bool> {
    // A start retires a mirror before another takes its place, but the program can copy one here at any time.
    if context.has_mirror()? {
        return Err(OwnMirror::displaced(context).into());
    }
    let bound = bind_copy(context, url, source, arrival);
    if !context.has_mirror()? {
        drop(fs::remove_file(&context.mirror.database));
        drop(fs::remove_dir_all(&context.mirror.log));
    }
    bound
}

fn bind_copy(context: &Context, url: &str, source: &Source, arrival: Arrival) -> Result<bool> {
    let Context { disk, mirror: layout, .. } = context;
    remove_if_exists(&**disk, &layout.database)?;
    let view = source.view().map_err(|error| context.unreadable(error))?;
    context.require_space(upload_bytes(&view)?, "for capture's copy and its first upload")?;
    // Binding syncs the copy, after it has logged it.
    let (copy, view) = copy_source(context, source, &layout.database)?;
    if view.pages == 0 {
        if !context.is_blank.load(Ordering::SeqCst) {
            return Ok(false);
        }
        copy.write_at(&empty_page(BLANK_PAGE_SIZE, 0), 0)?;
    }
    copy.start_writeback();
    let mut state = State::following(context, Some(source.database.id()));
    state.imported = arrival == Arrival::BeforeStart;
    state.save(context)?;
    let page_bytes = u64::from(view.page_size);
    let mut progress = |done, total| context.progress("logging", done * page_bytes, total * page_bytes);
    if let Some(stream) = &context.abandoned {
        bind::bind(disk, &layout.database, BindOptions::default(), stream, &mut progress)?;
    }
    match bind_with(disk, &layout.database, url, BindOptions::default(), context.client(), &mut progress) {
        Err(StreamError::NotEmpty { .. }) if context.setup.as_ref().is_some_and(|setup| setup.usage.is_some()) => {
            let text =
                format!("is not replicated, because {url} holds a database. {}", advice::both_choices(context, url));
            Err(context.error(Code::NotEmpty, text))
        }
        Err(StreamError::NotEmpty { .. }) => {
            let text = "is not replicated: another machine created the database first";
            Err(context.error(Code::Fenced, text))
        }
        bound => {
            bound?;
            source.mark_logged();
            Ok(true)
        }
    }
}

/// The mirror and its compressed first commit. The estimate is a tenth low, so that it refuses no start that fits.
fn upload_bytes(view: &View) -> io::Result<u64> {
    let Some(sample_pages) = (SAMPLE_BYTES as u32).checked_div(view.page_size) else { return Ok(0) };
    let mut sample = vec![0; SAMPLE_BYTES];
    let (mut sampled, mut compressed) = (0, 0);
    for first in (1..=view.pages).step_by((view.pages / SAMPLES).max(sample_pages) as usize) {
        view.read(first, &mut sample)?;
        sampled += SAMPLE_BYTES as u64;
        compressed += zstd::bulk::compress(&sample, COMPRESSION_LEVEL)?.len() as u64;
    }
    let bytes = u64::from(view.pages) * u64::from(view.page_size);
    Ok(bytes + bytes / 10 * 9 / sampled.max(1) * compressed)
}

struct Copy<'a> {
    context: &'a Context,
    file: Arc<dyn File>,
    /// The size of a scan, which shows its progress.
    scan_bytes: Option<u64>,
}

impl Target for Copy<'_> {
    fn begin(&mut self, view: &View, is_scan: bool) -> io::Result<u32> {
        self.scan_bytes = is_scan.then(|| u64::from(view.pages) * u64::from(view.page_size));
        Ok(view.page_size)
    }

    fn put(&mut self, offset: u64, block: &mut [u8]) -> io::Result<()> {
        if offset == 0 {
            mark_as_wal(block);
        }
        if let Some(total) = self.scan_bytes {
            self.context.progress("copying", offset + block.len() as u64, total);
        }
        self.file.write_at(block, offset)
    }
}

/// Writes a committed state of a source that was never logged to a new file.
fn copy_source(context: &Context, source: &Source, path: &Path) -> Result<(Arc<dyn File>, View)> {
    permissions::inherit(&fs::File::create_new(path)?, &context.source.database.metadata()?)?;
    let mut copy = Copy { context, file: context.disk.open(path, OpenMode::Write)?, scan_bytes: None };
    let snapshot = context.compare(source, &mut copy)?;
    assert!(snapshot.changes.needs_scan(), "a copy gets every page");
    copy.file.set_length(u64::from(snapshot.view.pages) * u64::from(snapshot.view.page_size))?;
    source.sync_all()?;
    Ok((copy.file, snapshot.view))
}

/// The mirror's last commit, if its log is intact.
fn last_commit(context: &Context) -> Option<Checkpoint> {
    let meta = open_meta(&*context.disk, &context.mirror).ok()?.1;
    let index = Recovery { disk: &*context.disk, layout: &context.mirror }.scan(&meta).ok()?.index;
    index.checkpoint_at(index.end())
}

fn twin(context: &Context) -> PathBuf {
    context.folder.join("mirror.new")
}

/// Copies the source for [`repair`]. Returns whether it has exactly the last commit of the mirror's log.
pub(super) fn copy_twin(context: &Context) -> bool {
    let copy = || {
        let last = last_commit(context)?;
        let page_size = open_meta(&*context.disk, &context.mirror).ok()?.1.binding.page_size;
        remove_if_exists(&*context.disk, &twin(context)).ok()?;
        let (file, _) = copy_source(context, &*context.open_source().ok()??, &twin(context)).ok()?;
        let pages = file.length().ok()?.div_ceil(page_size.into());
        file.set_length(pages * u64::from(page_size)).and_then(|()| file.sync_all()).ok()?;
        let checksum = PageTable::new(page_size, last.pages, 0).scan(&*file, &mut |_| ()).ok()?;
        Some(pages == u64::from(last.pages) && checksum == last.checksum)
    };
    let is_twin = copy() == Some(true);
    if !is_twin {
        drop(fs::remove_file(twin(context)));
    }
    is_twin
}

/// Replaces the mirror's file with its twin. This needs no server, and keeps unsent commits.
pub(super) fn repair(context: &Context) -> Result<()> {
    // The shared memory describes the old file.
    for path in [context.mirror.database.clone(), context.mirror.shared()] {
        remove_if_exists(&*context.disk, &path)?;
    }
    context.disk.rename(&twin(context), &context.mirror.database)?;
    context.disk.sync_directory(&context.folder)?;
    context.notice("capture's private copy was damaged, and is rebuilt from the file");
    Ok(())
}

/// A mirror that was moved into `lost/`.
pub(in crate::frontend::capture) struct Retired {
    folder: PathBuf,
    last: Option<Checkpoint>,
    /// The stream that continues it had acknowledged all of it.
    is_in_stream: bool,
}

/// Moves the mirror away, because it may be the only copy of some commits. `is_orphaned` says that its stream is gone.
pub(in crate::frontend::capture) fn retire(context: &Context, is_orphaned: bool) -> Result<Retired> {
    let Context { disk, mirror, .. } = context;
    let last = last_commit(context);
    let acknowledged_lsn = open_meta(&**disk, mirror).ok().map(|(_, meta)| meta.acknowledged_lsn);
    let is_in_stream = !is_orphaned && last.is_some_and(|last| Some(last.lsn) == acknowledged_lsn);
    State::update(context, State::forget_mirror)?;
    let folder = mirror.lost().join(format!("mirror-{}", wall().0));
    let target = Layout::of(&folder.join(MIRROR));
    create_directory_durably(&**disk, &target.folder)?;
    if mirror.database.symlink_metadata().is_ok() {
        disk.rename(&mirror.database, &target.database)?;
    }
    let mut names = disk.list(&mirror.folder)?;
    names.retain(|name| mirror.folder.join(name) != mirror.lost());
    // `meta` is last, so that after a crash the rest counts as a damaged mirror, not as an interrupted restore.
    names.sort_by_key(|name| mirror.folder.join(name) == mirror.meta);
    for name in names {
        move_entry(&**disk, &mirror.folder.join(&name), &target.folder.join(&name))?;
    }
    for changed in [&target.folder, &folder, &mirror.folder, &context.folder] {
        disk.sync_directory(changed)?;
    }
    Ok(Retired { folder, last, is_in_stream })
}

/// OverlayFS refuses to rename a directory of a container's image, but not the files in it.
fn move_entry(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    match disk.rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices && from.is_dir() => {
            disk.create_directory(to)?;
            for name in disk.list(from)? {
                move_entry(disk, &from.join(&name), &to.join(&name))?;
            }
            disk.sync_directory(to)?;
            disk.remove_directory(from)
        }
        renamed => renamed,
    }
}

impl Retired {
    pub fn delete_if_sent(self, context: &Context) {
        let checksum = if self.is_in_stream { self.last.map(|last| last.checksum) } else { None };
        self.settle(context, checksum);
    }

    /// Deletes it if its commits are elsewhere: in the stream, or in a source that has this checksum.
    pub fn settle(self, context: &Context, source_checksum: Option<u64>) {
        let is_in_source = self.last.is_some_and(|last| Some(last.checksum) == source_checksum);
        if (self.is_in_stream && source_checksum.is_some()) || is_in_source {
            drop(fs::remove_dir_all(&self.folder));
            // Only if it is empty.
            drop(fs::remove_dir(context.mirror.lost()));
        } else {
            let folder = self.folder.display();
            context.notice(format!("capture's earlier copy is kept in {folder}; delete it if no commit is missing"));
        }
    }
}
