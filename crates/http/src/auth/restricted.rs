//! Keeps names outside a key's account and prefixes out of responses.
//!
//! An admin can link what a key may use to what it may not: a queue to its spool or dead-letter queue, a branch to its
//! source. Responses then carry a placeholder, because a missing value would say that there is no such link.

use highwater_queue::limits::is_name;

/// Stands for a name that the key may not learn. It is not a valid name of a queue or a spool.
pub(crate) const RESTRICTED: &str = "(restricted)";

/// The text before and after each queue name that a spool puts into a message. Tasks store these messages as replicated
/// state, and any key may read them later, so they can only be edited on the way out.
const QUEUE_MENTIONS: [(&str, &str); 5] = [
    ("the dead-letter queue of ", ". Change that setting first"),
    ("Its own go to ", ", so redrive that queue"),
    ("do not cover the queue ", ""),
    ("the queue ", " is not in this spool. Name a target queue"),
    ("the queue ", " is moving to another spool"),
];

/// Replaces the queue that a spool's message names, unless the key covers it.
pub(crate) fn redact_queue(message: &str, covers: impl Fn(&str) -> bool) -> String {
    for (before, after) in QUEUE_MENTIONS {
        if let Some((start, name)) = message.strip_suffix(after).and_then(|rest| rest.rsplit_once(before))
            && is_name(name)
            && !covers(name)
        {
            return format!("{start}{before}{RESTRICTED}{after}");
        }
    }
    message.to_owned()
}
