//! Makes a mirror from the source, and repairs or retires one that cannot be used.

use crate::formats::layout::MIRROR;
use crate::formats::meta::Checkpoint;
use crate::formats::record::COMPRESSION_LEVEL;
use crate::frontend::capture::advice;
use crate::frontend::capture::code::Code;
use crate::frontend::capture::context::{Context, Result};
use crate::frontend::capture::image::Image;
use crate::frontend::capture::state::State;
use crate::local::bind::{self, BindOptions};
use crate::local::engine::open::{Recovery, open_meta, remove_if_exists};
use crate::local::engine::{Layout, StopCode, wall};
use crate::remote::replicator::{StreamError, bind_with};
use crate::sys::permissions;
use highwater_disk::{File, OpenMode, create_directory_durably};
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

/// The size of the first commit is estimated from this many samples.
const SAMPLES: u32 = 32;
const SAMPLE_BYTES: usize = 64 << 10;

/// Binds a copy of the source to an empty stream. A failure leaves nothing behind, since the disk may be full.
pub(in crate::frontend::capture) fn upload(context: &Context, url: &str, image: Image) -> Result<()> {
    assert!(!context.has_mirror()?, "a mirror is retired before another takes its place");
    let bound = bind_copy(context, url, image);
    if bound.is_err() && !context.has_mirror()? {
        drop(fs::remove_file(&context.mirror.database));
        drop(fs::remove_dir_all(&context.mirror.log));
    }
    bound
}

fn bind_copy(context: &Context, url: &str, image: Image) -> Result<()> {
    let Context { disk, mirror: layout, .. } = context;
    remove_if_exists(&**disk, &layout.database)?;
    context.require_space(upload_bytes(&image)?, "for capture's copy and its first upload")?;
    State::following(context, Some(image.identity)).save(context)?;
    // Binding syncs the copy, after it has logged it.
    let copy = copy_to_mirror(context, &image)?;
    copy.start_writeback();
    let page_bytes = u64::from(image.page_size);
    // Checkpoints must not wait for the server.
    drop(image);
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
            Err(context.error(Code::Stopped(StopCode::Fenced), text))
        }
        bound => Ok(bound.map(drop)?),
    }
}

/// The mirror and its compressed first commit. The estimate is a tenth low, so that it refuses no start that fits.
fn upload_bytes(image: &Image) -> io::Result<u64> {
    let sample_pages = SAMPLE_BYTES as u32 / image.page_size;
    let mut sample = vec![0; SAMPLE_BYTES];
    let (mut sampled, mut compressed) = (0, 0);
    for first in (1..=image.pages).step_by((image.pages / SAMPLES).max(sample_pages) as usize) {
        image.read(first, &mut sample)?;
        sampled += SAMPLE_BYTES as u64;
        compressed += zstd::bulk::compress(&sample, COMPRESSION_LEVEL)?.len() as u64;
    }
    let bytes = u64::from(image.pages) * u64::from(image.page_size);
    Ok(bytes + bytes / 10 * 9 / sampled.max(1) * compressed)
}

fn copy_to_mirror(context: &Context, image: &Image) -> io::Result<Arc<dyn File>> {
    let path = &context.mirror.database;
    permissions::inherit(&fs::File::create_new(path)?, &context.source.database.metadata()?)?;
    image.sync()?;
    let file = context.disk.open(path, OpenMode::Write)?;
    image.copy_to(context, &*file)?;
    image.require_unchanged()?;
    Ok(file)
}

/// The mirror's last commit, if its log is intact.
fn last_commit(context: &Context) -> Option<Checkpoint> {
    let meta = open_meta(&*context.disk, &context.mirror).ok()?.1;
    let index = Recovery { disk: &*context.disk, layout: &context.mirror }.scan(&meta).ok()?.index;
    index.checkpoint_at(index.end())
}

/// The source, if it has exactly the last commit of the mirror's log.
pub(super) fn twin_of_mirror(context: &Context) -> Option<Image> {
    let last = last_commit(context)?;
    let image = Image::open(context).ok()??;
    (image.pages == last.pages && image.checksum(context).ok()? == last.checksum).then_some(image)
}

/// Replaces the mirror's file with its twin. This needs no server, and keeps unsent commits.
pub(super) fn repair(context: &Context, twin: &Image) -> Result<()> {
    // The shared memory describes the old file.
    for path in [context.mirror.database.clone(), context.mirror.shared()] {
        remove_if_exists(&*context.disk, &path)?;
    }
    copy_to_mirror(context, twin)?.sync_all()?;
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
        disk.rename(&mirror.folder.join(&name), &target.folder.join(&name))?;
    }
    for changed in [&target.folder, &folder, &mirror.folder, &context.folder] {
        disk.sync_directory(changed)?;
    }
    Ok(Retired { folder, last, is_in_stream })
}

impl Retired {
    pub fn delete_if_sent(self, context: &Context) {
        let checksum = self.last.filter(|_| self.is_in_stream).map(|last| last.checksum);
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
