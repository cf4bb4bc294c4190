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
    pub fn act(&mut self, context: &mut Draft<'_>) -> ClientRequest {
        let path = self.paths[context.random.below(self.paths.len() as u64) as usize].clone();
        match context.random.below(40) {
            0..=3 => ops::create(context, &path),
            4 => ops::close(context, &path),
            5..=6 => ops::delete(context, &path),
            7..=8 => ops::head(&path),
            9..=18 => ops::read(context, &path),
            _ => ops::append(context, &path),
        }
    }
}
