//! The state of the admin service.

use crate::admin::history::History;
use crate::context::Context;
use crate::core::metrics::Source;
use crate::core::mount::Mounted;
use crate::core::tls::Tls;
use std::ops::Deref;
use std::sync::Arc;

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

impl<S> Deref for Admin<S> {
    type Target = Context<S>;

    fn deref(&self) -> &Context<S> {
        &self.context
    }
}
