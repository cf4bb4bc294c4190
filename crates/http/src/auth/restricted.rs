//! Keeps names outside a key's account and prefixes out of responses.
//!
//! An admin can link what a key may use to what it may not: a queue to its spool or dead-letter queue, a branch to its
//! source. Responses then carry a placeholder, because a missing value would say that there is no such link.

use highwater_queue::Mention;

/// Stands for a name that the key may not learn. It is not a valid name of a queue or a spool.
pub(crate) const RESTRICTED: &str = "(restricted)";

/// Replaces the queue that a spool's message names, unless the key covers it.
pub(crate) fn redact_queue(message: &str, covers: impl Fn(&str) -> bool) -> String {
    let Some(mut mention) = Mention::decode(message).filter(|mention| !covers(mention.queue)) else {
        return message.to_owned();
    };
    mention.queue = RESTRICTED;
    mention.to_string()
}
