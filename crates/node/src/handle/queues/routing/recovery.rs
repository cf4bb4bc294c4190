//! Lists queues that hold messages and are missing from the directory, so that their messages are not lost unseen.
//!
//! Releases before peer protocol 7 could create such a queue. So can a restore, since a backup copies the directory
//! before the spools.

use super::manage::{assign, home_in, ownership};
use super::{Environment, QueueName, current, in_spool};
use crate::handle::queues::QueueError;
use highwater_cluster::Topology;
use highwater_cluster::version::V7;
use highwater_queue::api::{Ownership, StoredQueue};
use highwater_queue::limits::NAME_BYTES_MAX;

/// Whether the directory accounts for a queue in this spool. A move activates its copy before it lists it.
fn is_listed(topology: &Topology, account: &str, spool: u32, stored: &StoredQueue) -> bool {
    let listed = topology.spools.of_queue(account, &stored.name);
    listed.is_some() && (listed == Some(spool) || listed == stored.moved_from)
}

/// The name for a queue whose own is taken. It keeps the start of that, so that the same keys cover it.
fn recovered_name(spool: u32, stored: &StoredQueue) -> String {
    let (base, extension) =
        stored.name.strip_suffix(".fifo").map_or((stored.name.as_str(), ""), |base| (base, ".fifo"));
    let suffix = format!("-recovered-{spool}-{}{extension}", stored.number);
    let kept = String::from_iter(base.chars().take(NAME_BYTES_MAX - suffix.len()));
    kept + &suffix
}

/// Lists those of a spool's queues that the directory lacks. One whose name is taken is first renamed and paused.
/// # Errors
/// [`QueueError`]. Repeating the call continues the work.
pub async fn recover_unlisted(env: &impl Environment, spool: u32, queues: &[StoredQueue]) -> Result<(), QueueError> {
    let known = env.topology();
    // Before version 7, a queue exists before it is listed.
    let Some(record) = known.spools.by_number.get(&spool).filter(|_| known.supports(V7)) else { return Ok(()) };
    let account = record.account.as_str();
    for stored in queues.iter().filter(|stored| !is_listed(&known, account, spool, stored)) {
        let topology = current(env).await?;
        if is_listed(&topology, account, spool, stored) {
            continue;
        }
        let mut name = stored.name.clone();
        if topology.spools.of_queue(account, &name).is_some() {
            name = recovered_name(spool, stored);
            let set_aside = ownership(Ownership::SetAside { number: stored.number, name: name.clone() });
            in_spool(env, spool, &stored.name, &set_aside).await?;
        }
        // A queue that was deleted or moved meanwhile is unlisted too, but is no longer here.
        let home = home_in(env, spool, &name, Ownership::Find).await?;
        if home.number == stored.number && assign(env, QueueName { account, name: &name }, None, Some(home)).await? {
            tracing::warn!(
                event = "queue_recovered",
                account,
                queue = name,
                spool = record.name,
                "found a queue with messages that the cluster did not list. See docs/queues/replication.md"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_queue::limits::is_name;

    #[test]
    fn recovered_name_is_valid_and_keeps_the_fifo_suffix() {
        let named = |name: &str| recovered_name(2, &StoredQueue { name: name.to_owned(), number: 7, moved_from: None });
        assert_eq!([named("jobs"), named("jobs.fifo")], ["jobs-recovered-2-7", "jobs-recovered-2-7.fifo"]);
        assert!(is_name(&named(&"x".repeat(NAME_BYTES_MAX))));
    }
}
