//! Recognizes common mistakes in the arguments of queue commands.

use crate::exit::{self, Status};
use anyhow::Result;
use highwater_client::queue::{QueueError, Queues, path};
use highwater_queue::limits::is_name;
use std::ffi::OsStr;

/// Whether this has the form of a lease token, such as `1f-3-` and 32 hexadecimal digits.
fn is_lease(text: &str) -> bool {
    let parts = Vec::from_iter(text.trim().split('-'));
    let is_hex = |part: &&str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    parts.len() == 3 && parts[2].len() == 32 && parts.iter().all(is_hex)
}

pub fn check_lease(queue: &str, lease: &str) -> Result<()> {
    if is_lease(queue) && !is_lease(lease) {
        return Err(exit::with(Status::Wrong, "the arguments are swapped: the queue comes first, then the lease"));
    }
    if lease.trim().parse::<u64>().is_ok() {
        let text = format!(
            "{lease} is a message ID, not a lease. `highwater queue receive` prints the lease, and `queue delete-message` takes an ID"
        );
        return Err(exit::with(Status::Wrong, text));
    }
    Ok(())
}

/// Adds a hint if the queue was rejected and the next argument names one.
pub fn explain_swap(error: QueueError, queues: &Queues, next_argument: Option<&OsStr>) -> anyhow::Error {
    let is_about_name = matches!(&error, QueueError::Rejected(problem) if matches!(problem.status, 400 | 404));
    let other = next_argument.and_then(OsStr::to_str).filter(|other| is_about_name && is_name(other));
    match other.filter(|other| queues.get(&path(other, "")).is_ok()) {
        Some(other) => {
            anyhow::Error::from(error).context(format!("the arguments may be swapped, since {other} is a queue"))
        }
        None => error.into(),
    }
}
