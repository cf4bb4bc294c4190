//! The group names of one chunk, stored so that neither many distinct groups nor a few long names take much memory.

use crate::message::{Hash, hash};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Names that a spool remembers for sharing.
const INTERNED_MAX: usize = 16_384;

/// Boxed again so that a reference takes eight bytes.
#[derive(Debug)]
pub(crate) struct Name(Box<str>);

/// The names that recent chunks used.
#[derive(Debug, Default)]
pub(crate) struct Interner(BTreeMap<Hash, Arc<Name>>);

#[derive(Debug, Clone)]
pub(crate) enum GroupNames {
    /// One after another, with the end of each.
    Inline(String, Vec<u32>),
    Shared(Vec<Arc<Name>>),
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
            Self::Shared(names) => names.len(),
        }
    }

    pub fn get(&self, position: usize) -> &str {
        match self {
            Self::Inline(text, ends) => {
                let start = if position == 0 { 0 } else { ends[position - 1] };
                &text[start as usize..ends[position] as usize]
            }
            Self::Shared(names) => &names[position].0,
        }
    }

    pub fn push(&mut self, name: &str) {
        match self {
            Self::Inline(text, ends) => {
                text.push_str(name);
                ends.push(text.len() as u32);
            }
            Self::Shared(names) => names.push(Arc::new(Name(name.into()))),
        }
    }

    /// Shares the names with other chunks if those have most of them. A name that is used once is smaller inline.
    pub fn shrink(&mut self, Interner(interned): &mut Interner) {
        if interned.len() > INTERNED_MAX {
            interned.clear();
        }
        let known_before = interned.len();
        let mut shared = Vec::with_capacity(self.len());
        for position in 0..self.len() {
            let name = self.get(position);
            let entry = interned.entry(hash(name.as_bytes())).or_insert_with(|| Arc::new(Name(name.into())));
            shared.push(Arc::clone(entry));
        }
        let is_mostly_known = 3 * (interned.len() - known_before) < shared.len();
        // A clone has no spare capacity, whereas an allocator may ignore a request to shrink.
        *self = if is_mostly_known { Self::Shared(shared) } else { self.clone() };
    }
}
