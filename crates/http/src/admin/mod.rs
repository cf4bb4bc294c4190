//! The admin service: probes, status, metrics, backups, cluster membership, keys, accounts and plans.

mod backup;
pub(crate) mod cluster;
mod databases;
mod history;
pub(crate) mod manage;
mod offsite;
pub(crate) mod process;
mod queues;
mod state;
mod status;
mod storage;
pub(crate) mod streams;

pub(crate) use state::Admin;

use crate::core::tasks::boxed;
use crate::service::Service;
use axum::Router;
use axum::routing::get;
use tokio::task::JoinSet;

impl<S: Service> Admin<S> {
    /// Starts the background work, which ends when `tasks` is shut down.
    pub fn spawn(&self, tasks: &mut JoinSet<()>) {
        if let Some(node) = self.of_node() {
            tasks.spawn(boxed(self.history.clone().record(node.clone())));
            tasks.spawn(boxed(status::watch_services(self.clone(), node.service.clone())));
            tasks.spawn(boxed(databases::store_captures(node.service.clone())));
            tasks.spawn(boxed(node.service.clone().watch_problems()));
        }
    }
}

pub(crate) fn routes<S: Service>(state: Admin<S>) -> Router {
    Router::new()
        .route("/healthz", get(status::health))
        .route("/readyz", get(status::ready::<S>))
        .route("/metrics", get(status::metrics::<S>))
        .route("/__ursula/live", get(status::live))
        .route("/v1/admin/status", get(status::status::<S>))
        .route("/v1/admin/problems", get(status::problems::<S>))
        .route("/v1/admin/history", get(status::history::<S>))
        .merge(manage::routes())
        .merge(backup::routes())
        .with_state(state)
}
