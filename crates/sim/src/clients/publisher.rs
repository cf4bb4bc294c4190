//! A simulated client that uploads, publishes and reads stream snapshots, and trims streams.
//!
//! A *part* is a chunk of a stream snapshot, uploaded (*staged*) in its own request before the snapshot is published.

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
    pub fn act(&mut self, context: &mut Draft<'_>) -> Option<ClientRequest> {
        let path = &self.paths[context.random.below(self.paths.len() as u64) as usize];
        context.oracle.incarnation(path)?;
        Some(match context.random.below(20) {
            0..=6 => ops::stage(context, path),
            7..=8 => ops::publish(context, path),
            9..=11 => ops::commit(context, path),
            12 => ops::discard(context, path),
            13..=15 => ops::retain(context, path),
            _ => ops::snapshot(context, path),
        })
    }
}
