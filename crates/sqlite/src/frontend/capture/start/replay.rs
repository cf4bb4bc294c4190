//! Rebuilds capture's history from the stream, for a start whose own is missing or from another moment.

use crate::formats::batch::{Sink, StreamReader, Until};
use crate::formats::meta::Meta;
use crate::formats::record::page_hash;
use crate::frontend::capture::context::{Context, Result};
use crate::frontend::capture::mirror::history::Entry;
use crate::local::bind::{Lineage, Restoring};
use crate::local::engine::{Layout, PageNumber};
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::restore::source::{Rebuilt, Source};
use std::io;
use std::path::PathBuf;
use std::time::Instant;

/// About as many as capture's own history holds.
const COMMITS_MAX: u64 = 1 << 17;

pub(super) struct Replayed {
    /// Each names the pages that the commit wrote. Those of later commits have replaced them.
    pub entries: Vec<Entry>,
    /// The mirror that sent the last commit, unless retention has removed its claim.
    pub writer: Option<Lineage>,
}

fn scratch(context: &Context) -> PathBuf {
    context.folder.join("replay.new")
}

/// Removes what an interrupted replay has left.
pub(super) fn clean_up(context: &Context) {
    drop(std::fs::remove_dir_all(Layout::of(&scratch(context)).folder));
}

/// Replays the recent commits up to the mirror's, and records each version of the ascending `pages`.
pub(super) fn replay(context: &Context, meta: &Meta, pages: &[PageNumber]) -> Result<Replayed> {
    let replayed = replay_into_scratch(context, meta, pages);
    clean_up(context);
    replayed
}

fn replay_into_scratch(context: &Context, meta: &Meta, pages: &[PageNumber]) -> Result<Replayed> {
    let database_bytes = u64::from(meta.checkpoint.pages) * u64::from(meta.binding.page_size);
    context.require_space(database_bytes, "to compare it with the stream's history")?;
    let client = context.client().or_remembered(&*context.disk, &context.mirror)?;
    let remote =
        RemoteStream::new(&meta.binding.url, client)?.until(Instant::now().checked_add(context.options.timeout));
    let mut source = Source::open(&remote)?;
    let last = meta.checkpoint.lsn;
    let first = last.saturating_sub(COMMITS_MAX).max(source.oldest_restorable().lsn).max(1);
    let step = "reading the history";
    let Rebuilt { restoring, reader: earlier } =
        source.rebuild(&context.disk, &scratch(context), Until::commit(first), &mut |at| {
            context.progress(step, at.bytes, at.bytes_total);
        })?;
    let mut recorder = Recorder { restoring, pages, entries: Vec::new() };
    recorder.committed(earlier.lsn())?;
    let mut later = StreamReader::resume(earlier.boundary(), Until::commit(last));
    source.replay(&mut later, &mut recorder, &mut |_, lsn| context.progress(step, lsn, last))?;
    Ok(Replayed { entries: recorder.entries, writer: later.writer().or(earlier.writer()) })
}

struct Recorder<'a> {
    restoring: Restoring,
    pages: &'a [PageNumber],
    entries: Vec<Entry>,
}

impl Sink for Recorder<'_> {
    fn record_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.restoring.push(bytes)
    }

    fn void(&mut self) {
        self.restoring.void();
    }

    fn committed(&mut self, lsn: u64) -> io::Result<()> {
        let mut page = vec![0; self.restoring.page_size() as usize];
        let mut hashes = Vec::new();
        for number in self.restoring.take_changed() {
            if number <= self.restoring.pages() && self.pages.binary_search(&number).is_ok() {
                self.restoring.read_page(number, &mut page)?;
                hashes.push(page_hash(number, &page));
            }
        }
        self.entries.push(Entry { lsn, checksum: self.restoring.checksum(), replaced: hashes });
        Ok(())
    }
}
