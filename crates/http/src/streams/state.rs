//! The state of the stream service.

use crate::context::Context;
use crate::core::metrics::{Source, number};
use crate::service::Service;
use crate::streams::relay::Relays;
use highwater_node::rooms::Rooms;
use std::ops::Deref;
use std::sync::Arc;

/// What stream handlers need.
#[derive(Debug, Clone)]
pub(crate) struct Streams<S> {
    context: Context<S>,
    /// Budget of shared events, charged in full to each SSE reader. `answers` counts the same bytes once.
    pub(super) shared: Rooms,
    /// Events that SSE readers of one stream share.
    pub(super) relays: Arc<Relays>,
}

impl<S> Streams<S> {
    pub(crate) fn new(context: Context<S>) -> Self {
        let shared = Rooms::new(context.options.answer_bytes_held_max, context.options.answer_room_wait_ms_max);
        Self { context, shared, relays: Arc::default() }
    }
}

impl<S: Service> Source for Streams<S> {
    fn render(&self, out: &mut String) {
        number(out, "highwater_event_readers", "gauge", "Connected SSE clients.", self.relays.readers());
    }
}

impl<S> Deref for Streams<S> {
    type Target = Context<S>;

    fn deref(&self) -> &Context<S> {
        &self.context
    }
}
