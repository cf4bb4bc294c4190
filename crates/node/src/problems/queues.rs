//! The problems of a queue that stalls or drops jobs.

use super::kind;
use super::list::{List, for_account, of_account};
use highwater_queue::{Stall, Trouble};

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
    if let count @ 1.. = trouble.expired_undelivered {
        let message = format!(
            "the {queue} has let {count} messages expire without a delivery, the last within a day. Start or add \
             workers, or keep such messages with deadLetterExpired"
        );
        let command = for_account(&format!("highwater queue stats {name}"), account);
        list.add_with_command(&kind::MESSAGES_EXPIRED, queue, message, command);
    }
}
