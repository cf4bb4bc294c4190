//! Reasons that name a queue, which their reader may not be allowed to learn.
//!
//! Tasks store a reason as text, and peers send it as text. Its wording is therefore a format: changing it would
//! expose the names in stored reasons.

use crate::limits::is_name;
use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    IsDeadLetterQueueOf,
    DeadLettersGoTo,
    NotCovered,
    InOtherSpool,
    Moving,
}

/// The text before and after the name. Both directions use it, so no reason can be written that is not recognized.
const ENCODINGS: [(Reason, &str, &str); 5] = [
    (Reason::IsDeadLetterQueueOf, "this is the dead-letter queue of ", ". Change that setting first"),
    (Reason::DeadLettersGoTo, "the queue holds no dead letters. Its own go to ", ", so redrive that queue"),
    (Reason::NotCovered, "the key's prefixes do not cover the queue ", ""),
    (Reason::InOtherSpool, "the queue ", " is not in this spool. Name a target queue"),
    (Reason::Moving, "the queue ", " is moving to another spool"),
];

impl Reason {
    pub(crate) fn naming(self, queue: &str) -> String {
        Mention { context: "", reason: self, queue }.to_string()
    }
}

/// A reason that names a queue.
#[derive(Debug, Clone, Copy)]
pub struct Mention<'a> {
    /// What a failed step of a task put in front.
    context: &'a str,
    reason: Reason,
    /// The queue.
    pub queue: &'a str,
}

impl<'a> Mention<'a> {
    /// Reads the reason of a task or a conflict. `None` if it names no queue.
    #[must_use]
    pub fn decode(text: &'a str) -> Option<Self> {
        ENCODINGS.into_iter().find_map(|(reason, before, after)| {
            let (context, queue) = text.strip_suffix(after)?.rsplit_once(before)?;
            is_name(queue).then_some(Self { context, reason, queue })
        })
    }
}

impl fmt::Display for Mention<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, before, after) = ENCODINGS.iter().find(|(reason, ..)| *reason == self.reason).ok_or(fmt::Error)?;
        write!(f, "{}{before}{}{after}", self.context, self.queue)
    }
}
