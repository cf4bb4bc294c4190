//! The problems that a node finds in itself and in the services that it runs.

use super::identity::IdentityFault;
use super::kind;
use super::limits::SendLimit;
use super::list::{List, for_account, node_scope, of_account};
use crate::api::{ClockState, ColdStatus, Dismissal, GroupState, Impairment, NodeHealth, SKEW_MS_MAX, Status};
use std::time::Duration;

/// Two WAL segments: below this, queues reject sends.
const DISK_FREE_BYTES_MIN: u64 = 128 << 20;

/// What the health model needs to know about the responding node.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct NodeFacts {
    /// Its ID.
    pub id: u64,
    /// Whether it belongs to a cluster.
    pub is_member: bool,
    /// Whether it is starting, stopping, catching up or cut off.
    pub is_unready: bool,
    /// In how many of its partitions a member does not count yet, if only that keeps it from being ready.
    pub partitions_behind: u32,
    /// The spools that it has yet to load after its start.
    pub(crate) spools_loading: u32,
    /// The entries of its `peers` setting that have not joined.
    pub unjoined_peers: Vec<String>,
    /// Why it has stopped.
    pub failed: Option<String>,
    /// Why its cluster does not accept it.
    pub dismissal: Option<Dismissal>,
    pub(crate) identity: Vec<IdentityFault>,
    /// Whether a majority of the control group is lost for good.
    pub(crate) needs_recovery: bool,
    /// Whether it rejects writes for lack of space.
    pub is_disk_full: bool,
    /// Free bytes on its disk.
    pub disk_free_bytes: Option<u64>,
    /// Corrupt locations that it knows of.
    pub faults: usize,
    /// Whether its data directory is an unmarked copy.
    pub looks_restored: bool,
    /// Whether it is a rehearsal.
    pub is_rehearsal: bool,
    /// Its object store.
    pub object_store: ObjectStoreFacts,
    /// Its disk, links, clock and descriptors.
    pub health: Option<NodeHealth>,
    /// Its stream groups and its control group, by number.
    pub groups: Vec<(u32, GroupState)>,
    /// Streams that only an outage keeps from expiring.
    pub overdue_streams: u64,
    /// The off-site backup.
    pub offsite: Option<crate::api::OffsiteStatus>,
}

/// The state of a node's object store.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ObjectStoreFacts {
    /// Whether offloading, or the periodic check of the store, fails.
    pub is_failing: bool,
    /// Whether reads of offloaded data fail.
    pub is_unreadable: bool,
    /// The latest error.
    pub error: String,
}

impl ObjectStoreFacts {
    pub(crate) fn of(status: &ColdStatus) -> Self {
        Self {
            is_failing: status.failing_since_ms.is_some(),
            is_unreadable: status.reads_failing,
            error: status.last_error.clone().unwrap_or_default(),
        }
    }
}

/// What the front ends know.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ServiceFacts {
    /// The files of certificates that are expired or not valid yet.
    pub invalid_certificates: Vec<String>,
    /// The subscriptions that do not work.
    pub subscriptions: Vec<SubscriptionFault>,
    /// The limits on sends that are nearly or fully used.
    pub send_limits: Vec<SendLimit>,
    /// Those of the queues that this node serves.
    pub overdue_queues: Vec<OverdueQueue>,
    /// The queues of this node that stall or drop jobs, each after its account.
    pub troubled_queues: Vec<(String, highwater_queue::Trouble)>,
    /// The paths of the databases whose owner keeps changing.
    pub contested_databases: Vec<String>,
    /// The paths of the databases that have work and no live writer.
    pub databases_without_writer: Vec<String>,
    /// The databases whose capture has fallen silent without closing.
    pub uncaptured_databases: Vec<crate::api::databases::Uncaptured>,
    /// The PDS.
    pub pds: PdsFacts,
}

/// A subscription that does not work.
#[derive(Debug, Clone)]
pub struct SubscriptionFault {
    /// Its ID.
    pub id: String,
    /// Its state, as it follows "is".
    pub state: String,
    /// The cause.
    pub reason: String,
}

/// A queue with messages that only an outage keeps from expiring.
#[derive(Debug, Clone)]
pub struct OverdueQueue {
    /// Its account; empty if it has none.
    pub account: String,
    /// Its name.
    pub name: String,
    /// The number of such messages.
    pub messages: u64,
}

/// The state of the PDS on a node.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct PdsFacts {
    /// Why requests to it fail.
    pub unavailable: Option<String>,
    /// Why this node could not take over from the one that leads.
    pub cannot_lead: Option<String>,
    /// Why its checkpoint or its witness file cannot be written.
    pub write_error: Option<String>,
    /// Why its SMTP server cannot be used.
    pub email_error: Option<String>,
    /// Corrupt locations that its scrub has found.
    pub faults: u64,
    /// After a restore: the accounts that relays have not been told about.
    pub unannounced: u64,
    /// Disagreements between this server and DID documents.
    pub identity_warnings: Vec<String>,
    /// Why configured relays do not read it. Each message has its relay's URL.
    pub relay_problems: Vec<String>,
    /// Why it is unknown whether configured relays read it, in the same form.
    pub relay_notices: Vec<String>,
    /// The accounts that configured relays count. It is 0 without any relay.
    pub relay_accounts: u64,
    /// The setting `pds.account_limit`.
    pub account_limit: u64,
}

impl NodeFacts {
    /// Takes them from a node's status.
    #[must_use]
    pub fn of(status: &Status, is_member: bool, is_disk_full: bool) -> Self {
        let groups = status.groups.iter().chain([&status.control]);
        Self {
            id: status.identity.node_id,
            is_member,
            is_unready: !status.ready,
            partitions_behind: 0,
            spools_loading: 0,
            unjoined_peers: Vec::new(),
            failed: status.failed.clone(),
            dismissal: None,
            identity: Vec::new(),
            needs_recovery: false,
            is_disk_full,
            disk_free_bytes: status.disk_free_bytes,
            faults: status.scrub.faults.len(),
            looks_restored: status.looks_restored,
            is_rehearsal: status.rehearsal,
            object_store: status.object_store.as_ref().map(ObjectStoreFacts::of).unwrap_or_default(),
            health: Some(status.health.clone()),
            groups: groups.map(|group| (group.id, group.state.clone())).collect(),
            overdue_streams: status.groups.iter().map(|group| group.overdue).sum(),
            offsite: status.offsite.clone(),
        }
    }
}

/// A clock's error, such as `5days ahead`.
#[must_use]
pub fn skew(milliseconds: i64) -> String {
    let length =
        humantime::format_duration(Duration::from_secs(milliseconds.unsigned_abs().saturating_add(500) / 1_000));
    format!("{length} {}", if milliseconds < 0 { "behind" } else { "ahead" })
}

pub(super) fn add_node_problems(node: &NodeFacts, has_majority: bool, list: &mut List) {
    let scope = node_scope(node.id);
    if let Some(why) = &node.failed {
        list.add(&kind::NODE_STOPPED, &scope, format!("the node has stopped: {why}"));
    }
    if let Some(dismissal) = node.dismissal {
        let what = if dismissal == Dismissal::Replaced { "was replaced" } else { "was removed from its cluster" };
        let message = format!(
            "this node {what}. Stop it. To use the machine again, run `highwater cluster join` with an empty data directory"
        );
        list.add(&kind::NODE_DISMISSED, &scope, message);
    }
    if node.needs_recovery {
        let message = "too many members were marked as restored or lost their replicas, so none can be rebuilt from the \
                       others. Stop all nodes, and run `highwater cluster recover`; see docs/operations/lost-majority.md";
        list.add(&kind::RECOVERY_NEEDED, "cluster", message);
    }
    add_storage_problems(node, list);
    if let Some(health) = &node.health {
        add_health_problems(&scope, health, has_majority, list);
    }
    // The advice for a single group, to wait or to save the rest, would be wrong.
    for (id, state) in node.groups.iter().filter(|_| !node.needs_recovery) {
        let (kind, what) = match state {
            GroupState::Serving | GroupState::NoLeader => continue,
            GroupState::Starting => (kind::GROUP_STARTING, "is starting".to_owned()),
            GroupState::HistoryPending => (kind::GROUP_STARTING, "is recording a restore".to_owned()),
            GroupState::Damaged(reason) => (kind::GROUP_STOPPED, format!("is corrupt: {reason}")),
            GroupState::Stopped(reason) => (kind::GROUP_STOPPED, format!("has stopped: {reason}")),
        };
        list.add(&kind, format!("group {id} on {scope}"), format!("group {id} {what}"));
    }
    if let count @ 1.. = node.spools_loading {
        list.add(
            &kind::GROUP_STARTING,
            format!("spools on {scope}"),
            format!("this node is loading {count} of its spools"),
        );
    }
    if let count @ 1.. = node.overdue_streams {
        let message = format!(
            "{count} streams passed their expiry during an outage, and stay for a grace period of ten minutes to a day"
        );
        list.add(&kind::STREAMS_OVERDUE, "streams", message);
    }
}

fn add_storage_problems(node: &NodeFacts, list: &mut List) {
    let scope = node_scope(node.id);
    let is_impaired = node.health.as_ref().is_some_and(|health| health.impairment == Some(Impairment::DiskFull));
    if node.is_disk_full {
        list.add(&kind::DISK_FULL, &scope, "the disk or the WAL is full, so writes are rejected");
    }
    if is_impaired {
        list.add_with_command(&kind::NODE_IMPAIRED, &scope, "the disk is full or nearly full", kind::DISK_FULL.command);
    } else if node.disk_free_bytes.is_some_and(|free| free < DISK_FREE_BYTES_MIN) {
        list.add(&kind::DISK_LOW, &scope, "the disk is full or nearly full");
    }
    if node.faults > 0 {
        list.add(&kind::DATA_CORRUPT, &scope, "stored data is corrupt; see docs/operations/corruption.md");
    }
    if node.is_rehearsal {
        list.add(&kind::REHEARSAL, &scope, "this server is a rehearsal: it calls nothing outside and backs nothing up");
    }
    if node.looks_restored {
        let message = if node.offsite.is_some() {
            super::offsite::LOOKS_RESTORED_MESSAGE
        } else {
            "the data directory looks restored; see `highwater mark-restored --help`"
        };
        list.add(&kind::LOOKS_RESTORED, &scope, message);
    }
    let ObjectStoreFacts { is_failing, is_unreadable, error } = &node.object_store;
    if *is_unreadable {
        list.add(&kind::OBJECT_STORE_UNREADABLE, &scope, format!("reads of offloaded data fail: {error}"));
    } else if *is_failing {
        list.add(&kind::OFFLOAD_FAILING, &scope, format!("offloading to the object store fails: {error}"));
    }
}

fn add_health_problems(scope: &str, health: &NodeHealth, has_majority: bool, list: &mut List) {
    // The lack of a majority has its own problem.
    if let Some(impairment) = health.impairment.filter(|impairment| has_majority || *impairment != Impairment::Isolated)
    {
        list.add(&kind::NODE_IMPAIRED, scope, format!("this node {impairment}"));
    }
    let skew = skew(health.clock.skew_ms);
    match health.clock.state {
        ClockState::Jumped => {
            let message = format!(
                "the system clock jumped and is {skew}, so deletions are held. Correct it, or run `highwater clock accept`"
            );
            list.add(&kind::CLOCK_JUMPED, scope, message);
        }
        ClockState::Unconfirmed if has_majority => {
            list.add(&kind::CLOCK_UNCONFIRMED, scope, "no majority agrees on the time, so deletions are held");
        }
        _ if health.clock.skew_ms.unsigned_abs() > SKEW_MS_MAX => {
            list.add(&kind::CLOCK_SKEWED, scope, format!("this node's system clock is {skew}, and is ignored"));
        }
        _ => {}
    }
    if let Some(max) = health.spool_copies_max.filter(|max| health.spool_copies >= *max) {
        let message = format!("the limit on open files allows {max} spools, so new ones are refused");
        list.add(&kind::OPEN_FILES_LOW, scope, message);
    }
}

/// For a node whose view of the cluster is not at hand.
pub(super) fn add_leaderless_groups(node: &NodeFacts, list: &mut List) {
    if let count @ 1.. = node.groups.iter().filter(|(_, state)| *state == GroupState::NoLeader).count() {
        let message = format!("this node reaches no leader of {count} groups, and rejects their requests");
        list.add(&kind::NO_LEADER, "streams", message);
    }
}

/// Comes last, because it only covers for a cause that has no other problem.
pub(super) fn add_unreadiness(node: &NodeFacts, list: &mut List) {
    // A single node is not ready exactly while a group is not, or a spool is loading.
    let is_starting = node.spools_loading > 0 || node.groups.iter().any(|(_, state)| *state != GroupState::Serving);
    let has_group_problem = !node.is_member && is_starting;
    if !node.is_unready || has_group_problem || list.has_outage() {
        return;
    }
    // It forwards requests meanwhile, so this is no outage.
    if let count @ 1.. = node.partitions_behind {
        let message = format!("this node is catching up in {count} of its groups and spools. Stop no other node yet");
        return list.add(&kind::NODE_BEHIND, node_scope(node.id), message);
    }
    let message = if node.is_member {
        "this node is catching up, or cannot reach a majority of the cluster"
    } else {
        "this node is starting or stopping"
    };
    list.add(&kind::NODE_NOT_READY, node_scope(node.id), message);
}

pub(super) fn add_service_problems(node: u64, services: &ServiceFacts, has_majority: bool, list: &mut List) {
    let scope = node_scope(node);
    for file in &services.invalid_certificates {
        let message = format!("the certificate {file} is expired or not valid yet");
        list.add(&kind::CERTIFICATE_INVALID, format!("{file} on {scope}"), message);
    }
    for SubscriptionFault { id, state, reason } in &services.subscriptions {
        let message = format!("the subscription {id} is {state}: {reason}");
        list.add(&kind::SUBSCRIPTION_FAILING, format!("subscription {id}"), message);
    }
    for OverdueQueue { account, name, messages } in &services.overdue_queues {
        let queue = of_account(&format!("queue {name}"), account);
        let message = format!(
            "the {queue} has {messages} messages that passed their retention during an outage. Consume them soon, or \
             pause the queue"
        );
        let command = for_account(&format!("highwater queue pause {name}"), account);
        list.add_with_command(&kind::MESSAGES_OVERDUE, queue, message, command);
    }
    for (account, trouble) in &services.troubled_queues {
        super::queues::add_trouble(account, trouble, list);
    }
    for path in &services.contested_databases {
        let message = format!("machines keep taking the database {path} from each other. Send all writes to one");
        list.add(&kind::DATABASE_CONTESTED, format!("database {path}"), message);
    }
    for path in &services.databases_without_writer {
        let message = format!("the database {path} has waiting jobs or commits, and no live writer");
        list.add(&kind::DATABASE_WITHOUT_WRITER, format!("database {path}"), message);
    }
    for database in &services.uncaptured_databases {
        let (path, host) = (&database.path, &database.host);
        let kind = if database.was_protected { &kind::DATABASE_UNPROTECTED } else { &kind::CAPTURE_VANISHED };
        let message = format!("the database {path} is not protected: its capture on {host} has stopped reporting");
        list.add(kind, format!("database {path}"), message);
    }
    let pds = &services.pds;
    if let Some(why) = pds.unavailable.as_ref().filter(|_| has_majority) {
        list.add(&kind::PDS_UNAVAILABLE, "pds", format!("the PDS is unavailable: {why}"));
    }
    if let Some(why) = &pds.cannot_lead {
        list.add(&kind::PDS_CANNOT_LEAD, &scope, format!("this node could not take over the PDS: {why}"));
    }
    if let Some(why) = &pds.write_error {
        list.add(&kind::PDS_WRITES_FAILING, "pds", format!("the PDS cannot write a file: {why}"));
    }
    if let Some(why) = &pds.email_error {
        list.add(
            &kind::PDS_EMAIL_FAILING,
            "pds",
            format!("the PDS cannot send email, so two-factor logins fail: {why}"),
        );
    }
    if pds.faults > 0 {
        let message = "stored data of the PDS is corrupt; see docs/operations/corruption.md";
        list.add_with_command(&kind::DATA_CORRUPT, "pds", message, kind::PDS_FAILED.command);
    }
    if let count @ 1.. = pds.unannounced {
        let message = format!("the PDS was restored, and relays have not been told about {count} accounts");
        list.add(&kind::PDS_UNANNOUNCED, "pds", message);
    }
    // The list keeps one problem per kind and scope, so each relay needs its own scope.
    let scope =
        |message: &str| format!("relay {}", message.split(' ').find(|word| word.contains("://")).unwrap_or(message));
    for message in &pds.relay_problems {
        list.add(&kind::PDS_RELAY, scope(message), message);
    }
    for message in &pds.relay_notices {
        let command = message.split('`').nth(1).unwrap_or(kind::PDS_RELAY_UNCONFIRMED.command);
        list.add_with_command(&kind::PDS_RELAY_UNCONFIRMED, scope(message), message, command);
    }
    if pds.relay_accounts > pds.account_limit {
        let message = format!(
            "the PDS or one of its relays counts {} accounts, and pds.account_limit says that a relay accepts {}. A \
             relay drops the posts of further accounts. Ask its operator for a higher limit. Then raise the \
             setting, and run `highwater pds announce --resync --yes` for the dropped posts",
            pds.relay_accounts, pds.account_limit
        );
        list.add(&kind::PDS_ACCOUNT_LIMIT, "pds", message);
    }
    if let Some(first) = pds.identity_warnings.first() {
        list.add(&kind::PDS_IDENTITY, "pds", first);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failing_relay_has_its_own_problem() {
        let relay_problems = vec!["the relay https://a is ahead".to_owned(), "the relay https://b is ahead".to_owned()];
        let pds = PdsFacts { relay_problems, ..PdsFacts::default() };
        let mut list = List::default();
        add_service_problems(1, &ServiceFacts { pds, ..ServiceFacts::default() }, true, &mut list);
        let scopes = Vec::from_iter(list.finish().into_iter().map(|problem| problem.scope));
        assert_eq!(scopes, ["relay https://a", "relay https://b"]);
    }
}
