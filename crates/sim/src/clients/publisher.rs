//! A client that publishes snapshots.

use crate::message::ClientRequest;
use crate::ops::{self, Draft};
use highwater_base::Random;

/// Publishes single-part and multipart snapshots, discards parts, trims streams, and reads snapshots.
#[derive(Debug)]
pub struct Publisher {
    /// The streams it knows.
    pub paths: Vec<String>,
}

impl Publisher {
    /// The next request; `None` while the chosen stream does not exist.
    pub fn act(&mut self, draft: &mut Draft<'_>) -> Option<ClientRequest> {
        let path = &self.paths[draft.random.below(self.paths.len() as u64) as usize];
        draft.oracle.token(path)?;
        Some(match draft.random.below(20) {
            0..=6 => ops::stage(draft, path),
            7..=8 => ops::publish(draft, path),
            9..=11 => ops::commit(draft, path),
            12 => ops::discard(draft, path),
            13..=15 => ops::retain(draft, path),
            _ => ops::snapshot(draft, path),
        })
    }
}
