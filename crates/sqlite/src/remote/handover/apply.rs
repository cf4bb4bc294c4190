//! Applies the stream's bytes to a database that is behind it. It does no network I/O, so the simulator drives it too.

use crate::formats::batch::{Sink, StreamFault, StreamReader, Until};
use crate::formats::record::{Decoder, Event};
use crate::local::engine::standby::{IncomingCommit, mismatch};
use crate::local::engine::{Acknowledgement, Engine};
use crate::local::settings;
use crate::remote::restore::resume;
use highwater_base::Offset;
use highwater_base::planted::{Bug, active};
use std::io;

/// One round of catching up.
///
/// Local commits that the stream holds too are recognized by their checksum. That covers a batch whose response was
/// lost, and an earlier round that was interrupted.
pub struct CatchUp<'a> {
    reader: StreamReader,
    target: Target<'a>,
}

struct Target<'a> {
    engine: &'a Engine,
    decoder: Decoder,
    /// `None` between commits, and during one that the log already has.
    incoming: Option<IncomingCommit>,
    applied_bytes: u64,
}

impl<'a> CatchUp<'a> {
    /// Starts after the last acknowledged commit. No other commit may run until the round is finished.
    /// # Errors
    /// Those of the decompressor.
    pub fn begin(engine: &'a Engine) -> io::Result<Self> {
        let meta = engine.meta().clone();
        let reader = StreamReader::resume(resume::load(engine.disk(), engine.layout(), &meta), Until::END);
        Ok(Self { reader, target: Target { engine, decoder: Decoder::new()?, incoming: None, applied_bytes: 0 } })
    }

    /// The offset of the next byte to push.
    #[must_use]
    pub fn next(&self) -> Offset {
        self.reader.next()
    }

    /// The last complete commit that was read.
    #[must_use]
    pub fn lsn(&self) -> u64 {
        self.reader.lsn()
    }

    /// Where the next round would begin.
    pub(super) fn resume_at(&self) -> Offset {
        if self.reader.is_inside_commit() { self.reader.boundary().offset } else { self.reader.offset() }
    }

    /// Its reader, if it has stopped inside a commit.
    pub(super) fn into_unfinished(self) -> Option<StreamReader> {
        Some(self.reader).filter(StreamReader::is_inside_commit)
    }

    /// Bytes of the pages that were written.
    pub(super) fn applied_bytes(&self) -> u64 {
        self.target.applied_bytes
    }

    /// Applies the commits that these bytes complete.
    /// # Errors
    /// `Sink` with any kind but `InvalidData` if the local files failed. Otherwise the stream does not continue this file.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), StreamFault> {
        if active(Bug::SkipCatchUp) {
            return Ok(());
        }
        self.reader.push(bytes, &mut self.target)
    }

    /// Records how far the stream was read.
    /// # Errors
    /// Any I/O error.
    pub fn finish(self) -> io::Result<()> {
        self.save()
    }

    pub(super) fn save(&self) -> io::Result<()> {
        let engine = self.target.engine;
        let before = engine.progress();
        if self.reader.offset() <= before.stream_end && self.reader.lsn() == before.acknowledged_lsn {
            return Ok(());
        }
        let disk = engine.disk();
        let layout = engine.layout();
        if let Some(window) = self.reader.retention_ms()
            && window != settings::retention_ms(disk, &layout.database)
        {
            settings::set_retention_ms(disk, &layout.database, window)?;
        }
        // `meta` must never be ahead of the durable log.
        engine.sync_log()?;
        resume::save(disk, layout, &self.reader)?;
        let upto = engine.record_end(self.reader.lsn()).unwrap_or_default().max(before.acknowledged);
        engine.save_acknowledged(Acknowledgement { upto, stream_end: self.reader.offset(), next_seq: 0 })
    }
}

impl Sink for Target<'_> {
    fn record_bytes(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        loop {
            // The pages of a commit that the log already has are not used.
            let is_new = self.incoming.is_some();
            let mut previous =
                |number, page: &mut [u8]| if is_new { self.engine.read_current_page(number, page) } else { Ok(()) };
            let Some(event) = self.decoder.next_onto(&mut bytes, &mut previous)? else { return Ok(()) };
            match (event, &mut self.incoming) {
                (Event::Begin(header), _) if header.lsn > self.engine.progress().last_lsn => {
                    self.incoming = Some(self.engine.begin_incoming(header)?);
                }
                (Event::Pages { numbers, images }, Some(incoming)) => {
                    for (number, page) in numbers.iter().zip(images.chunks_exact(self.engine.page_size() as usize)) {
                        incoming.add_page(*number, page)?;
                    }
                    self.applied_bytes += images.len() as u64;
                }
                (Event::Commit { checksum, .. }, Some(incoming)) => {
                    self.engine.commit_incoming(incoming, checksum)?;
                    self.incoming = None;
                }
                (Event::Commit { header, checksum, .. }, None) => {
                    if self.engine.checksum_after(header.lsn) != Some(checksum) {
                        return Err(mismatch(header.lsn));
                    }
                }
                (Event::Begin(_) | Event::Pages { .. }, _) => {}
            }
        }
    }

    fn void(&mut self) {
        self.decoder.reset();
        self.incoming = None;
    }

    fn committed(&mut self, _lsn: u64) -> io::Result<()> {
        Ok(())
    }
}
