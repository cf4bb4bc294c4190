//! One process's cache of the commit log's segments and record boundaries. Other processes may append to the log.

use super::index::{Entry, Index};
use super::scan;
use super::segment::SEGMENT_HEADER_BYTES;
use crate::formats::layout::Layout;
use crate::formats::meta::Checkpoint;
use crate::formats::record::{Decoder, Event};
use crate::formats::types::LogPosition;
use crate::local::shared::{Position, Shared, Word};
use highwater_disk::{Disk, File, OpenMode};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

const BLOCK_BYTES: u64 = 64 << 10;

pub(super) struct View {
    disk: Arc<dyn Disk>,
    layout: Layout,
    pub index: Index,
    /// Segment starts, ascending. Another process may have removed the oldest.
    pub segments: VecDeque<LogPosition>,
    pub tail: Option<(LogPosition, Arc<dyn File>)>,
    /// The start and the file identity of a tail that was closed. Its path may lead to another database later.
    closed_tail: Option<(LogPosition, u64)>,
}

impl View {
    pub fn new(disk: Arc<dyn Disk>, layout: Layout, base: Checkpoint) -> Self {
        Self { disk, layout, index: Index::new(base), segments: VecDeque::new(), tail: None, closed_tail: None }
    }

    pub fn close_tail(&mut self) {
        if let Some((start, file)) = &self.tail
            && let Ok(Some(identity)) = file.identity()
        {
            self.closed_tail = Some((*start, identity));
            self.tail = None;
        }
    }

    pub fn segments(&mut self, shared: &Shared) -> io::Result<&VecDeque<LogPosition>> {
        let tail = LogPosition(shared.get(Word::Segment));
        if self.segments.back() != Some(&tail) {
            let older = scan::segments(&*self.disk, &self.layout)?.into_iter().filter(|start| *start < tail);
            self.segments = older.chain([tail]).collect();
        }
        Ok(&self.segments)
    }

    pub fn pop_segment_below(&mut self, needed: LogPosition) -> Option<LogPosition> {
        self.segments.get(1).filter(|next| **next <= needed)?;
        self.segments.pop_front()
    }

    pub fn file(&mut self, shared: &Shared, start: LogPosition) -> io::Result<Arc<dyn File>> {
        if let Some((_, file)) = self.tail.as_ref().filter(|(tail, _)| *tail == start) {
            return Ok(file.clone());
        }
        let file = self.disk.open(&self.layout.segment(start), OpenMode::Write)?;
        if let Some((_, identity)) = self.closed_tail.filter(|(tail, _)| *tail == start)
            && file.identity()? != Some(identity)
        {
            return Err(io::Error::other("the commit log was replaced while the database was open"));
        }
        if start.0 == shared.get(Word::Segment) {
            self.tail = Some((start, file.clone()));
        }
        Ok(file)
    }

    /// The file, offset and length of the part of `at..end` that is in one segment.
    pub fn locate(
        &mut self,
        shared: &Shared,
        at: LogPosition,
        end: LogPosition,
    ) -> io::Result<(Arc<dyn File>, u64, u64)> {
        let segments = self.segments(shared)?;
        let after = segments.partition_point(|start| *start <= at);
        if after == 0 {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{at}..{end} is not in the log")));
        }
        let start = segments[after - 1];
        let until = segments.get(after).map_or(end, |next| end.min(*next));
        Ok((self.file(shared, start)?, SEGMENT_HEADER_BYTES + at.since(start), until.since(at)))
    }

    /// Brings the index up to the last confirmed record.
    pub fn refresh(&mut self, shared: &Shared) -> io::Result<()> {
        loop {
            let released = shared.position(Position::Released);
            if self.index.end() < released.position {
                self.index = Index::new(released);
            }
            self.index.trim(released.position);
            match self.index_until(shared, shared.position(Position::Confirmed).position) {
                // Another process removed the segment meanwhile.
                Err(_) if shared.position(Position::Released) != released => {}
                result => return result,
            }
        }
    }

    fn index_until(&mut self, shared: &Shared, end: LogPosition) -> io::Result<()> {
        let mut at = self.index.end();
        let mut decoder = Decoder::checking();
        let mut block = Vec::new();
        while at < end {
            let (file, offset, length) = self.locate(shared, at, end.min(at.plus(BLOCK_BYTES)))?;
            block.resize(length as usize, 0);
            file.read_exact_at(&mut block, offset)?;
            let mut input = block.as_slice();
            while let Some(event) = decoder.next(&mut input)? {
                if let Event::Commit { header, checksum, length } = event {
                    let start = self.index.end();
                    self.index.push(Entry { start, pages_after: header.pages_after, checksum }, start.plus(length));
                }
            }
            at = at.plus(length);
        }
        if decoder.at_boundary() {
            Ok(())
        } else {
            Err(io::Error::new(io::ErrorKind::InvalidData, "a record has the wrong length"))
        }
    }
}
