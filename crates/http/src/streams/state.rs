//! The state of the stream service.

use crate::context::Context;
use crate::core::metrics::{Source, number};
use crate::core::outbound::Outbound;
use crate::core::tasks::boxed;
use crate::service::Service;
use crate::streams::fanout::Fanouts;
use crate::streams::subscriptions::Subscriptions;
use highwater_node::read_budget::ReadBudget;
use std::ops::Deref;
use std::sync::Arc;
use tokio::task::JoinSet;

/// What stream handlers need.
#[derive(Debug, Clone)]
pub(crate) struct Streams<S> {
    context: Context<S>,
    /// A memory budget that charges shared SSE events in full to each client. `response_budget` counts the actual
    /// memory once.
    pub(super) shared: ReadBudget,
    /// Events that SSE readers of one stream share.
    pub(super) fanouts: Arc<Fanouts>,
    /// `None` over a `Service` that is not a real node, such as a test double.
    pub(super) subscriptions: Option<Arc<Subscriptions>>,
}

impl<S: Service> Streams<S> {
    pub(crate) fn new(context: Context<S>, webhooks: Outbound) -> Self {
        let shared = ReadBudget::new(context.options.answer_bytes_held_max, context.options.answer_room_wait_ms_max);
        let subscriptions = context.of_node().map(|node| Subscriptions::new(node, webhooks));
        Self { context, shared, fanouts: Arc::default(), subscriptions }
    }

    /// Starts fork cleanup and subscription delivery.
    pub(crate) fn spawn(&self, tasks: &mut JoinSet<()>) {
        if let Some((node, subscriptions)) = self.of_node().zip(self.subscriptions.clone()) {
            tasks.spawn(boxed(node.service.clone().sweep_forks()));
            tasks.spawn(boxed(subscriptions.dispatch()));
        }
    }
}

impl<S: Service> Source for Streams<S> {
    fn render(&self, out: &mut String) {
        number(out, "highwater_event_readers", "gauge", "Connected SSE clients.", self.fanouts.readers());
        if let Some(subscriptions) = &self.subscriptions {
            subscriptions.render_metrics(out);
        }
    }

    fn describe(&self, status: &mut serde_json::Value) {
        if let Some(subscriptions) = &self.subscriptions {
            status["subscriptions"] = subscriptions.status();
        }
    }
}

impl<S> Deref for Streams<S> {
    type Target = Context<S>;

    fn deref(&self) -> &Context<S> {
        &self.context
    }
}
