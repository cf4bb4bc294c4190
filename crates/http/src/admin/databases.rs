//! Finds the databases whose work waits for a writer, and keeps track of those that are captured.

use highwater_node::Handle;
use highwater_node::api::databases::Unattended;
use std::time::Duration;

const STORE_INTERVAL: Duration = Duration::from_secs(2);

/// The paths of those that have unsent work, or ready messages in a queue that they send to.
pub(super) async fn with_work(node: &Handle, databases: Vec<Unattended>) -> Vec<String> {
    let view = node.control_view().borrow().clone();
    let Some(view) = view.filter(|_| !databases.is_empty()) else { return Vec::new() };
    let account = |database: &Unattended| view.owner_of(&database.path).map_or("", |account| &account.name);
    let mut spools = node.active_spools().await.unwrap_or_default();
    spools.retain(|_, status| {
        databases.iter().any(|database| !database.queues.is_empty() && account(database) == status.spool.account)
    });
    let described = node.describe_queues(spools.keys().copied().collect()).await;
    let has_jobs = |database: &Unattended| {
        let own = described.iter().filter(|(number, _)| spools[number].spool.account == account(database));
        let mut queues = own.flat_map(|(_, queues)| database.queues.iter().filter_map(|name| queues.get(name)));
        queues.any(|queue| queue.ready > 0 && !queue.paused)
    };
    databases
        .iter()
        .filter(|database| database.has_unsent || has_jobs(database))
        .map(|database| database.path.clone())
        .collect()
}

/// Keeps the stored list of open captures current, for the next leader.
pub(super) async fn store_captures(node: Handle) {
    loop {
        tokio::time::sleep(STORE_INTERVAL).await;
        node.store_captures().await;
    }
}
