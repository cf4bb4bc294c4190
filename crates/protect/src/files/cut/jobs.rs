//! Stores pending files beside the cuts. Each file is read at an instant of its own.

use super::pending::Job;
use super::reading::{self, CLEAN_READ_WAIT_MS, HotChunks, Reader, Reading, Reuse, is_torn};
use crate::error::Result;
use crate::files::entry::{Content, Entry};
use std::io;

/// How often the first read catches up with a file that is growing.
const FOLLOWS_MAX: usize = 8;

/// A file whose chunks are stored.
pub(crate) struct Uploaded {
    pub(super) entry: Entry,
    pub(super) is_torn: bool,
}

pub(crate) type JobResult = (Job, io::Result<Uploaded>);

/// The attempts for a file, in their order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    Once,
    /// Spooled reads for a second, or one with the program paused.
    Repeated,
    Torn,
}

pub(crate) fn run_jobs<R: Reader>(reader: &mut R, mut jobs: Vec<Job>) -> Result<Vec<JobResult>> {
    let mut results = Vec::new();
    for attempt in [Attempt::Once, Attempt::Repeated, Attempt::Torn] {
        for (job, result) in run_attempt(reader, std::mem::take(&mut jobs), attempt)? {
            // Invariant 4: a torn read never replaces a stored version.
            let has_next = attempt == Attempt::Once || (attempt == Attempt::Repeated && job.previous.is_none());
            if has_next && result.as_ref().is_err_and(is_torn) { jobs.push(job) } else { results.push((job, result)) }
        }
    }
    Ok(results)
}

fn run_attempt<R: Reader>(reader: &mut R, jobs: Vec<Job>, attempt: Attempt) -> Result<Vec<JobResult>> {
    let mut spool = R::Spool::default();
    let (mut results, mut opened, mut files) = (Vec::new(), Vec::new(), Vec::new());
    for job in jobs {
        let file = match attempt {
            Attempt::Once => read_twice(reader, &job, job.is_changing, &HotChunks::default(), &mut spool),
            Attempt::Repeated => read_until_clean(reader, &job, &mut spool),
            Attempt::Torn => read_first(reader, &job).map(Reading::accept_torn),
        };
        match file {
            Ok(file) => {
                opened.push(job);
                files.push(file);
            }
            Err(error) => results.push((job, Err(error))),
        }
    }
    for ((job, file), content) in opened.into_iter().zip(&files).zip(reading::store(reader, &files)?) {
        let entry = content.map(|content| Entry { attributes: file.stat.attributes, content });
        results.push((job, entry.map(|entry| Uploaded { entry, is_torn: attempt == Attempt::Torn })));
    }
    Ok(results)
}

fn read_until_clean<R: Reader>(reader: &mut R, job: &Job, spool: &mut R::Spool) -> io::Result<Reading<R::Pin>> {
    let (began_ms, mut hot) = (reader.now_ms(), HotChunks::default());
    loop {
        reader.suspend();
        let file = read_twice(reader, job, true, &hot, spool);
        reader.resume();
        match file {
            Err(error) if is_torn(&error) && reader.now_ms().abs_diff(began_ms) < CLEAN_READ_WAIT_MS => {
                hot.note(&error)
            }
            file => return file,
        }
    }
}

fn read_twice<R: Reader>(
    reader: &mut R,
    job: &Job,
    is_spooled: bool,
    hot: &HotChunks,
    spool: &mut R::Spool,
) -> io::Result<Reading<R::Pin>> {
    let mut file = read_first(reader, job)?;
    file.is_spooled = is_spooled;
    file.refresh(reader, hot)?;
    file.check(reader, spool)?;
    Ok(file)
}

fn read_first<R: Reader>(reader: &mut R, job: &Job) -> io::Result<Reading<R::Pin>> {
    let pinned = reader.pin(&job.name)?;
    let previous = job.previous.as_ref().map_or(&[][..], Content::chunks);
    let mut file = Reading::begin(reader, pinned, previous, Reuse::Nothing)?;
    // The length must be taken after the first read, because the bytes of that may refer to a later end.
    for _ in 0..FOLLOWS_MAX {
        if file.is_copy() {
            break;
        }
        let pinned = reader.pin(&job.name)?;
        if !file.can_follow(&pinned) || pinned.0.stamp.bytes == file.stat.stamp.bytes {
            break;
        }
        file = file.follow(reader, pinned)?;
    }
    Ok(file)
}
