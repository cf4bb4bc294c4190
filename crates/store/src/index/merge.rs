//! Iterates over an index's objects in key order, by a k-way merge that holds one block of each layer in memory.
//!
//! The *layers* are the base, which lists all objects, and the deltas that later checkpoints appended.

use super::record::{ObjectEntry, Record};
use super::scan::{ScanError, corrupt, decode_records};
use super::view::View;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

/// An iterator over an index's objects. After an error it continues, without the objects that may have records in the
/// unreadable block.
pub(crate) struct Objects<'a> {
    view: &'a View,
    from: u64,
    /// For each layer: the number of its next block, and what is left of the one before.
    cursors: Vec<(usize, VecDeque<Record>)>,
    /// The next key of each unfinished layer. Among equal keys the oldest layer comes first.
    heads: BinaryHeap<Reverse<(u64, usize)>>,
    /// For each layer, its latest unreadable block.
    unreadable: Vec<(usize, usize)>,
    /// Bytes read, apart from the blocks in which the scan begins.
    pub bytes_read: u64,
}

impl View {
    /// Its objects from a key on.
    pub fn objects_from(&self, from: u64) -> Objects<'_> {
        self.objects_with(from, Vec::new())
    }

    /// The same with sorted `records` as one more layer.
    pub(super) fn objects_with(&self, from: u64, records: Vec<Record>) -> Objects<'_> {
        let cursors =
            self.layers.iter().map(|layer| (layer.start(from), VecDeque::new())).chain([(0, records.into())]).collect();
        let mut objects =
            Objects { view: self, from, cursors, heads: BinaryHeap::new(), unreadable: Vec::new(), bytes_read: 0 };
        for layer in 0..=self.layers.len() {
            objects.enqueue(layer);
        }
        objects
    }
}

impl Objects<'_> {
    fn enqueue(&mut self, layer: usize) {
        let (number, records) = &self.cursors[layer];
        let unread =
            || self.view.layers.get(layer).filter(|table| *number < table.blocks()).map(|table| table.first(*number));
        if let Some(key) = records.front().and_then(Record::key).or_else(unread) {
            self.heads.push(Reverse((key, layer)));
        }
    }

    /// Applies a layer's next record, or reads its next block.
    fn advance(&mut self, layer: usize, entry: &mut Option<ObjectEntry>, skip: bool) -> Result<(), ScanError> {
        let view = self.view;
        let from = self.from;
        let (next, records) = &mut self.cursors[layer];
        match records.pop_front() {
            Some(_) if skip => Ok(()),
            Some(record) => record.apply(entry).or_else(|error| {
                corrupt(view.layers.get(layer).map_or(0, |table| table.block_span(*next - 1).0), error.to_string())
            }),
            None => {
                let number = *next;
                *next += 1;
                let table = &view.layers[layer];
                let (position, length) = table.block_span(number);
                if table.first(number) >= from {
                    self.bytes_read += u64::from(length);
                }
                let mut keep = |record: Record| {
                    if record.key() >= Some(from) {
                        records.push_back(record);
                    }
                    Ok(())
                };
                let read =
                    view.block(layer, number).and_then(|(body, last)| decode_records(body, position, last, &mut keep));
                if read.is_err() {
                    self.unreadable.retain(|(other, _)| *other != layer);
                    self.unreadable.push((layer, number));
                }
                read.map(drop)
            }
        }
    }
}

impl Iterator for Objects<'_> {
    type Item = Result<(u64, ObjectEntry), ScanError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let Reverse((key, _)) = *self.heads.peek()?;
            let skip = self
                .unreadable
                .iter()
                .any(|(layer, bad)| self.view.layers[*layer].candidates(key).any(|number| number == *bad));
            let mut entry = None;
            let mut result = Ok(());
            while let Some(Reverse((_, layer))) = self.heads.peek().copied().filter(|Reverse((head, _))| *head == key) {
                self.heads.pop();
                result = result.and(self.advance(layer, &mut entry, skip));
                self.enqueue(layer);
            }
            if let Some(found) = result.map(|()| entry.map(|entry| (key, entry))).transpose() {
                return Some(found);
            }
        }
    }
}
