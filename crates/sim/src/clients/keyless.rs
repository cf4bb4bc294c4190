//! A simulated stream client without a producer key. Its writes are not idempotent, so it never retries them.

use crate::message::ClientRequest;
use crate::ops::{self, Draft};
use highwater_base::Random;

/// Reads, appends, creates, closes and deletes, ignoring the results.
#[derive(Debug)]
pub struct KeylessClient {
    /// The streams it knows.
    pub paths: Vec<String>,
}

impl KeylessClient {
    /// The next request.
    pub fn act(&mut self, draft: &mut Draft<'_>) -> ClientRequest {
        let path = self.paths[draft.random.below(self.paths.len() as u64) as usize].clone();
        match draft.random.below(40) {
            0..=3 => ops::create(draft, &path),
            4 => ops::close(draft, &path),
            5..=6 => ops::delete(draft, &path),
            7..=8 => ops::head(&path),
            9..=18 => ops::read(draft, &path),
            _ => ops::append(draft, &path),
        }
    }
}
