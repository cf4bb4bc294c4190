//! The problems of a queue that stalls, drops jobs or holds dead letters.

use super::kind;
use super::list::{List, for_account, of_account};
use highwater_queue::{Stall, Trouble};
use std::time::{Duration, UNIX_EPOCH};

pub(super) fn add_trouble(account: &str, trouble: &Trouble, list: &mut List) {
    let name = &trouble.queue;
    let queue = of_account(&format!("queue {name}"), account);
    if let Some(Stall { group, silent_seconds, .. }) = &trouble.stall {
        let limit = match group {
            Some(group) => format!("maxInFlightPerGroup for the group {group:?}"),
            None => "maxInFlight".to_owned(),
        };
        let message = format!(
            "the {queue} has ready messages that wait because leases fill its {limit}, and no worker has extended \
             those for {} minutes. They wait until the leases end, unless you raise the limit",
            silent_seconds / 60
        );
        let command = for_account(&format!("highwater queue browse {name} --state leased"), account);
        list.add_with_command(&kind::QUEUE_STALLED, queue.clone(), message, command);
    }
    if let count @ 1.. = trouble.dead_letters {
        let expiry = trouble.dead_letters_expire_at.map_or(String::new(), |at| {
            let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at.0));
            format!(", which {} at {time}", if count == 1 { "expires" } else { "begin to expire" })
        });
        let message = if count == 1 {
            format!("the {queue} holds 1 dead letter{expiry}. Fix its cause and redrive it, or delete it")
        } else {
            format!("the {queue} holds {count} dead letters{expiry}. Fix their cause and redrive them, or delete them")
        };
        let command = for_account(&format!("highwater queue redrive {name}"), account);
        list.add_with_command(&kind::DEAD_LETTERS, queue.clone(), message, command);
    }
    if let count @ 1.. = trouble.expired_undelivered {
        let message = format!(
            "the {queue} has let {count} messages expire without succeeding, the last within a day. Start or add \
             workers, redrive dead letters sooner, or raise retentionSeconds"
        );
        let command = for_account(&format!("highwater queue show {name}"), account);
        list.add_with_command(&kind::MESSAGES_EXPIRED, queue, message, command);
    }
}
