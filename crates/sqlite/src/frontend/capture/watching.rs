//! The worker's part for a watched database: compares it after each change, and notices when to follow it.

use super::code::Code;
use super::context::{Context, Result};
use super::handling::{Handling, Signs};
use super::image::{Image, check_structure};
use super::marks::Marks;
use super::mirror::Mirror;
use super::os::{Access, Identity, LockFile};
use super::reading::{Reading, UNLOCKED_READS_MAX};
use super::resized::is_resized;
use super::source::{ATTACHED, EXCLUSIVE};
use super::state::State;
use crate::formats::first_page::is_other_database;
use crate::formats::record::pages_of;
use crate::sys::guard::lock;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Reads of one job. After that, it fails and is repeated later.
const READS_MAX: u32 = UNLOCKED_READS_MAX + 3;
const SLOW_COMPARISON: Duration = Duration::from_secs(1);

/// The file that is watched.
pub(super) struct Watched {
    file: LockFile,
    identity: Identity,
    first_header: Mutex<[u8; 100]>,
    /// Its name has held another file, or none, or it has stopped being a database.
    has_left: AtomicBool,
    /// It has stopped being a database while no connection had it locked, as at the start of a copy over it.
    was_emptied: AtomicBool,
    is_reported_slow: AtomicBool,
}

/// Runs `read` again while the application's writes spoil it.
pub(super) fn until_unspoiled<T>(context: &Context, mut read: impl FnMut() -> Result<T>) -> Result<T> {
    loop {
        let before = context.spoiled_reads.load(Ordering::SeqCst);
        let result = read();
        let spoiled = context.spoiled_reads.load(Ordering::SeqCst);
        if result.is_ok() || spoiled == before || spoiled >= READS_MAX {
            context.spoiled_reads.store(0, Ordering::SeqCst);
            return result;
        }
    }
}

impl Watched {
    pub fn open(context: &Context, identity: Identity) -> io::Result<Self> {
        let file = LockFile::open_to_read(&context.source.database)?;
        let first_header = Mutex::new(header(&file));
        Ok(Self {
            file,
            identity,
            first_header,
            has_left: false.into(),
            was_emptied: false.into(),
            is_reported_slow: false.into(),
        })
    }

    pub fn has_moved(&self, context: &Context) -> bool {
        Identity::at(&context.source.database) != Some(self.identity)
    }

    /// Records that the file has stopped being a database.
    pub fn leave(&self) {
        self.has_left.store(true, Ordering::SeqCst);
    }

    pub fn has_left(&self, context: &Context) -> bool {
        let is_elsewhere = self.has_moved(context);
        self.has_left.fetch_or(is_elsewhere, Ordering::SeqCst) || is_elsewhere
    }

    /// Whether any connection that it has now is to a database that was copied over it.
    pub fn is_overwritten(&self, context: &Context) -> bool {
        self.was_emptied.load(Ordering::SeqCst) && !self.has_moved(context)
    }

    /// An idle connection with a rollback journal holds no lock. A file that is only stored may be open for other reasons.
    pub fn has_connections(&self, context: &Context, may_be_used: bool) -> io::Result<bool> {
        let may_be_idle = self.has_moved(context) && (may_be_used || context.leaves_alone());
        Ok(self.file.other_lock(EXCLUSIVE)? != Access::Unlocked || (may_be_idle && self.file.has_writer()))
    }

    fn is_locked(&self) -> bool {
        !matches!(self.file.other_lock(EXCLUSIVE), Ok(Access::Unlocked))
    }

    pub fn is_locked_exclusively(&self) -> bool {
        matches!(self.file.other_lock(EXCLUSIVE), Ok(Access::Exclusive))
    }

    pub fn has_new_header(&self) -> bool {
        header(&self.file) != *lock(&self.first_header)
    }

    /// Makes the mirror equal to the file, as of a commit that is no earlier than this call.
    pub fn compare(&self, context: &Context, mirror: &Mirror, signs: &Mutex<Signs>) -> Result<Marks> {
        let started = Instant::now();
        let image = self.read(context)?.in_pages_of(context, mirror.engine.page_size())?;
        let has_changed = log_changes(context, mirror, &image)?;
        let reading = image.reading().expect("a watched file is read");
        let was_blank = context.is_blank.swap(reading.is_blank, Ordering::SeqCst);
        if was_blank {
            *lock(&self.first_header) = header(&self.file);
        }
        lock(signs).had_private_wal |= reading.has_private_wal();
        if started.elapsed() >= SLOW_COMPARISON && has_changed {
            self.report_slowness(context, started.elapsed());
        }
        Ok(reading.marks.clone())
    }

    pub fn read(&self, context: &Context) -> Result<Image> {
        let was_locked = self.is_locked();
        match Reading::take(context) {
            Ok(Some(reading)) if reading.marks.database.identity == self.identity => Ok(Image::of(reading)),
            Err(error) if !Code::NotADatabase.is(&error) => Err(error),
            _ => {
                self.was_emptied.store(!was_locked || !self.is_locked(), Ordering::SeqCst);
                self.leave();
                Err(context.error(Code::FileReplaced, "no longer holds the database that was captured"))
            }
        }
    }

    fn report_slowness(&self, context: &Context, time: Duration) {
        let is_reported = self.is_reported_slow.swap(true, Ordering::Relaxed);
        if !is_reported
            && (context.leaves_alone()
                || context.handling() == Handling::AlwaysWatched
                || is_resized(context, &context.source))
        {
            context.notice(format!("warning: each change needs a comparison of the whole file, which took {time:.1?}"));
        }
    }
}

/// Makes the mirror equal to the image of a file that anything may have written. Returns whether they differed.
pub(super) fn log_changes(context: &Context, mirror: &Mirror, image: &Image) -> Result<bool> {
    let difference = mirror.compare(image);
    // First, because a spoiled read can fail in any way.
    image.require_unchanged()?;
    let difference = difference?;
    if !difference.is_only_in_wal {
        require_structure(context, image, mirror)?;
    }
    let has_changed = !difference.pages.is_empty();
    let logged = if has_changed && was_overwritten(image, mirror)? {
        mirror.log_replacement(image, difference)
    } else {
        mirror.log_difference(image, &difference)
    };
    logged.map_err(|failed| mirror.error(failed))?;
    Ok(has_changed)
}

/// The mirror's file has all its commits.
fn was_overwritten(image: &Image, mirror: &Mirror) -> io::Result<bool> {
    let mut pages = vec![0; 2 * image.page_size as usize];
    let (before, after) = pages.split_at_mut(image.page_size as usize);
    mirror.engine.database().read_at(before, 0)?;
    image.read(1, after)?;
    Ok(is_other_database(before, after))
}

fn header(file: &LockFile) -> [u8; 100] {
    let mut header = [0; 100];
    // The next comparison reports a file that cannot be read.
    drop(file.0.read_at(&mut header, 0));
    header
}

/// Nothing shows who wrote a watched file, so only its structure keeps damage from replacing an intact database.
pub(super) fn require_structure(context: &Context, image: &Image, mirror: &Mirror) -> Result<()> {
    let structure = image.structure(context);
    image.require_unchanged()?;
    let (pages, file) = (mirror.engine.last_commit().pages, mirror.engine.database());
    if structure?.is_some() || check_structure(context, image.page_size, pages, &mut pages_of(&*file))?.is_none() {
        return Ok(());
    }
    let text = "is damaged, so it is not replicated and the gate holds responses. Replace or delete it, or start again \
        to restore it";
    Err(context.error(Code::Io, text))
}

/// Whether the file is to be followed from now on. It also records that the file never will be.
pub(super) fn review(context: &Context, watched: Option<&Watched>, signs: &Mutex<Signs>) -> Result<bool> {
    if context.handling() != Handling::Watched || context.leaves_alone() {
        return Ok(context.handling().is_followed());
    }
    let handling = observe(context, watched, signs);
    if handling == Handling::AlwaysWatched {
        State::set_handling(context, handling)?;
    }
    Ok(handling.is_followed() && !is_resized(context, &context.source))
}

/// Adds what the files show now to the signs, and returns what they call for.
pub(super) fn observe(context: &Context, watched: Option<&Watched>, signs: &Mutex<Signs>) -> Handling {
    let layout = &context.source;
    let index_lock = LockFile::open_to_read(&layout.sidecar("-shm")).and_then(|shm| shm.other_lock(ATTACHED));
    let mut signs = lock(signs);
    signs.had_wal_index |= index_lock.is_ok_and(|lock| lock != Access::Unlocked);
    // A connection leaves both behind if it closes while the capture of the file's earlier name still has its lock.
    let has_bytes = |suffix| layout.sidecar(suffix).metadata().is_ok_and(|file| file.len() > 0);
    signs.had_wal_index |= has_bytes("-shm") && has_bytes("-wal") && watched.is_some_and(|it| !it.is_locked());
    signs.had_dot_lock |= layout.sidecar(".lock").is_dir();
    signs.has_journal = layout.sidecar("-journal").exists();
    signs.is_rollback = context.has_rollback_journal();
    signs.has_new_header = watched.is_some_and(Watched::has_new_header) && !context.is_blank.load(Ordering::SeqCst);
    signs.handling()
}
