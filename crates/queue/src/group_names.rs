//! The group names of one chunk, stored so that neither many distinct groups nor a few long names take much memory.

use crate::hashing::{Hash, hash};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// Names that a spool remembers for sharing.
const INTERNED_MAX: usize = 16_384;

/// Filled from the start, while chunks and their checkpoints read it.
type Table = Arc<[OnceLock<Box<str>>]>;

/// The names that recent chunks used.
#[derive(Debug, Default)]
pub(crate) struct Interner {
    table: Table,
    slots: BTreeMap<Hash, u16>,
}

impl Interner {
    /// Starts a new table unless this many names still fit. Tables grow, so that a small spool has a small one.
    fn reserve(&mut self, names: usize) {
        if self.slots.len() + names > self.table.len() {
            let length = (4 * self.table.len().max(names)).min(INTERNED_MAX + names);
            *self = Self { table: vec![OnceLock::new(); length].into(), slots: BTreeMap::new() };
        }
    }

    fn slot(&mut self, name: &str) -> u16 {
        let next = self.slots.len() as u16;
        let slot = *self.slots.entry(hash(name.as_bytes())).or_insert(next);
        self.table[usize::from(slot)].get_or_init(|| name.into());
        slot
    }
}

#[derive(Debug, Clone)]
pub(crate) enum GroupNames {
    /// One after another, with the end of each.
    Inline(String, Vec<u32>),
    Shared(Table, Vec<u16>),
}

impl Default for GroupNames {
    fn default() -> Self {
        Self::Inline(String::new(), Vec::new())
    }
}

impl GroupNames {
    pub fn len(&self) -> usize {
        match self {
            Self::Inline(_, ends) => ends.len(),
            Self::Shared(_, slots) => slots.len(),
        }
    }

    pub fn get(&self, position: usize) -> &str {
        match self {
            Self::Inline(text, ends) => {
                let start = if position == 0 { 0 } else { ends[position - 1] };
                &text[start as usize..ends[position] as usize]
            }
            Self::Shared(table, slots) => table[usize::from(slots[position])].get().expect("a slot in use is filled"),
        }
    }

    pub fn push(&mut self, name: &str) {
        match self {
            Self::Inline(text, ends) => {
                text.push_str(name);
                ends.push(text.len() as u32);
            }
            Self::Shared(..) => {
                let shared = std::mem::take(self);
                (0..shared.len()).for_each(|position| self.push(shared.get(position)));
                self.push(name);
            }
        }
    }

    /// Shares the names with other chunks if those have most of them. A name that is used once is smaller inline.
    pub fn shrink(&mut self, interner: &mut Interner) {
        interner.reserve(self.len());
        let known_before = interner.slots.len();
        let slots = Vec::from_iter((0..self.len()).map(|position| interner.slot(self.get(position))));
        let is_mostly_known = 3 * (interner.slots.len() - known_before) < slots.len();
        // A clone has no spare capacity, whereas an allocator may ignore a request to shrink.
        *self = if is_mostly_known { Self::Shared(Arc::clone(&interner.table), slots) } else { self.clone() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_survive_new_tables_and_later_pushes() {
        let name = |chunk: usize, position: usize| format!("{}-{position}", chunk / 3);
        let (mut interner, mut chunks) = (Interner::default(), vec![GroupNames::default(); 120]);
        for (chunk, names) in chunks.iter_mut().enumerate() {
            (0..1_000).for_each(|position| names.push(&name(chunk, position)));
            names.shrink(&mut interner);
        }
        assert!(chunks.iter().filter(|names| matches!(names, GroupNames::Shared(..))).count() > 60);
        for (chunk, names) in chunks.iter_mut().enumerate() {
            names.push(&name(chunk, 1_000));
            assert!((0..=1_000).all(|position| names.get(position) == name(chunk, position)), "{chunk}");
        }
    }
}
