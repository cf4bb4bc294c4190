//! The problems of limits that reject sends to queues.

use super::kind;
use super::list::{List, for_account, of_account};
use highwater_queue::api::LimitUse;

/// A limit of a queue or of an account's plan that is nearly or fully used.
#[derive(Debug, Clone)]
pub struct SendLimit {
    account: String,
    queue: Option<String>,
    usage: LimitUse,
}

impl SendLimit {
    /// `None` below 80%, and for a limit of 0, which turns a feature off.
    pub(crate) fn if_near(account: &str, queue: Option<&str>, usage: LimitUse) -> Option<Self> {
        let is_near = usage.limit > 0 && (usage.reached || usage.used >= usage.limit - usage.limit / 5);
        is_near.then(|| Self { account: account.to_owned(), queue: queue.map(str::to_owned), usage })
    }
}

pub(super) fn add_problems(limits: &[SendLimit], list: &mut List) {
    for SendLimit { account, queue, usage: LimitUse { name, used, limit, reached } } in limits {
        let (scope, command) = match queue {
            Some(queue) => (
                of_account(&format!("queue {queue}"), account),
                for_account(&format!("highwater queue show {queue}"), account),
            ),
            None => (format!("account {account}"), format!("highwater account usage {account}")),
        };
        let (kind, state) = if *reached {
            (kind::SEND_LIMIT_REACHED, "rejects sends, because it has reached")
        } else {
            (kind::SEND_LIMIT_NEAR, "is close to")
        };
        let message = format!("the {scope} {state} its limit on {name}: {used} of {limit}");
        list.add_with_command(&kind, scope, message, command);
    }
}
