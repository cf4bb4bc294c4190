//! Frees large collections a part at a time. Dropping millions of entries at once would hold up the node.

use std::fmt;

/// Items that one call frees.
const FREED_MAX: usize = 16_384;

#[derive(Default)]
pub(crate) struct Garbage(Vec<Box<dyn Iterator<Item = ()> + Send + Sync>>);

impl Garbage {
    pub fn add(
        &mut self,
        items: impl IntoIterator<Item: 'static, IntoIter: ExactSizeIterator + Send + Sync + 'static>,
    ) {
        let items = items.into_iter();
        if items.len() > 64 {
            self.0.push(Box::new(items.map(drop)));
        }
    }

    pub fn free_some(&mut self) {
        for _ in 0..FREED_MAX {
            let Some(items) = self.0.last_mut() else { return };
            if items.next().is_none() {
                self.0.pop();
            }
        }
    }
}

impl fmt::Debug for Garbage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} collections", self.0.len())
    }
}
