//! The state of the admin service.

use crate::admin::history::History;
use crate::context::Context;
use crate::core::metrics::Source;
use crate::core::mount::Mounted;
use crate::core::tls::Tls;
use crate::service::Service;
use std::ops::Deref;
use std::sync::Arc;
use tokio::task::JoinSet;

/// What admin handlers need.
#[derive(Clone)]
pub(crate) struct Admin<S> {
    pub context: Context<S>,
    /// The certificates of the listeners.
    pub certificates: Vec<Tls>,
    /// The PDS, if there is one.
    pub mounted: Option<Arc<Mounted>>,
    /// Metrics of the other services.
    pub metrics: Vec<Arc<dyn Source>>,
    pub history: Arc<History>,
}

impl<S: Service> Admin<S> {
    /// Starts the background work, which ends when `tasks` is shut down.
    pub fn spawn(&self, tasks: &mut JoinSet<()>) {
        if let Some(node) = self.of_node() {
            tasks.spawn(self.history.clone().record(node.clone()));
        }
    }
}

impl<S> Deref for Admin<S> {
    type Target = Context<S>;

    fn deref(&self) -> &Context<S> {
        &self.context
    }
}
