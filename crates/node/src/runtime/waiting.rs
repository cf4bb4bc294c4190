//! The proposals of one replica that wait to be applied.

use super::input::Output;
use super::request::Failure;
use crate::api::Unavailable;
use std::collections::VecDeque;

/// A proposal that is not yet applied.
pub(crate) struct Waiting<T> {
    pub caller: Option<(T, Failure)>,
    pub bytes: u64,
}

impl<T> Waiting<T> {
    /// Tells the caller that the write may or may not take effect.
    pub fn give_up(&mut self, leadership_lost: bool) -> Option<Output<T>> {
        let (token, failure) = self.caller.take()?;
        Some(Output::Answer(token, failure(Unavailable::OutcomeUnknown { leadership_lost })))
    }
}

/// A map from log indexes. It is a sorted queue, because proposals nearly always come and go in order.
pub(crate) struct Proposals<T>(VecDeque<(u64, Waiting<T>)>);

impl<T> Default for Proposals<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> Proposals<T> {
    pub fn insert(&mut self, index: u64, waiting: Waiting<T>) {
        if self.0.back().is_none_or(|(last, _)| *last < index) {
            return self.0.push_back((index, waiting));
        }
        match self.search(index) {
            Ok(position) => self.0[position] = (index, waiting),
            Err(position) => self.0.insert(position, (index, waiting)),
        }
    }

    pub fn remove(&mut self, index: u64) -> Option<Waiting<T>> {
        let position = if self.first_index()? == index { 0 } else { self.search(index).ok()? };
        self.0.remove(position).map(|(_, waiting)| waiting)
    }

    fn search(&self, index: u64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&index, |(index, _)| *index)
    }

    pub fn first_index(&self) -> Option<u64> {
        self.0.front().map(|(index, _)| *index)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn values(&self) -> impl Iterator<Item = &Waiting<T>> {
        self.0.iter().map(|(_, waiting)| waiting)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Waiting<T>> {
        self.0.iter_mut().map(|(_, waiting)| waiting)
    }

    pub fn drain(&mut self) -> impl Iterator<Item = Waiting<T>> {
        self.0.drain(..).map(|(_, waiting)| waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn behaves_as_an_ordered_map(steps in prop::collection::vec((any::<bool>(), 0..8_u64), 0..40)) {
            let (mut proposals, mut model) = (Proposals::<()>::default(), BTreeMap::new());
            for (bytes, (inserts, index)) in (0..).zip(steps) {
                if inserts {
                    proposals.insert(index, Waiting { caller: None, bytes });
                    model.insert(index, bytes);
                } else {
                    prop_assert_eq!(proposals.remove(index).map(|waiting| waiting.bytes), model.remove(&index));
                }
                prop_assert!(proposals.values().map(|waiting| &waiting.bytes).eq(model.values()));
            }
        }
    }
}
