//! The server: all routes on any number of listeners.

pub use crate::core::listener::{Listener, ServeError, serve};

use crate::context::Context;
use crate::core::closing::Closing;
use crate::core::connection::Acceptor;
use crate::core::listener::{listen, watch};
use crate::core::mount::Mounted;
use crate::core::options::HttpOptions;
use crate::core::outbound::Outbound;
use crate::core::tasks::boxed;
use crate::core::threads::ConnectionThreads;
use crate::router::App;
use crate::service::Service;
use crate::streams::databases::Databases;
use crate::streams::databases::format::DatabaseFormat;
use std::pin::Pin;
use std::sync::Arc;
use tokio::task::JoinSet;

/// A server of one node on any number of listeners, which share its limits.
#[derive(Debug)]
pub struct Server<S> {
    context: Context<S>,
    mounted: Option<Arc<Mounted>>,
    threads: ConnectionThreads,
    webhooks: Outbound,
    databases: Option<Databases>,
}

impl<S: Service> Server<S> {
    /// A server that does not listen yet.
    pub fn new(service: S, options: HttpOptions) -> Self {
        Self {
            context: Context::new(service, options),
            mounted: None,
            threads: ConnectionThreads::default(),
            webhooks: Outbound::new(Vec::new()),
            databases: None,
        }
    }

    /// Serves `/v1/databases`, reading databases with `format`.
    #[must_use]
    pub fn with_databases(self, format: Arc<dyn DatabaseFormat>) -> Self {
        Self { databases: Some(Databases::new(format)), ..self }
    }

    /// Sends webhooks through this client. The default reaches only public addresses, and loopback in open mode.
    #[must_use]
    pub fn with_webhooks(self, webhooks: Outbound) -> Self {
        Self { webhooks, ..self }
    }

    /// Mounts another service, such as the PDS.
    #[must_use]
    pub fn beside(mut self, mounted: Mounted) -> Self {
        self.mounted = Some(Arc::new(mounted));
        self
    }

    /// The shutdown signal, for services that own sockets.
    #[must_use]
    pub fn closing(&self) -> Closing {
        self.context.closing.clone()
    }

    /// Serves connections on dedicated threads, instead of the runtime that accepts them.
    #[must_use]
    pub fn over(self, threads: ConnectionThreads) -> Self {
        Self { threads, ..self }
    }

    /// Serves until `shutdown` resolves. Waiting readers then get a response at once, active requests finish, and
    /// anything slower than `shutdown_ms_max` is aborted.
    ///
    /// # Errors
    /// `NotLoopback` or `Unprotected` before anything is accepted; `Listener` if a socket's address is unavailable.
    pub async fn serve(self, listeners: Vec<Listener>, shutdown: impl Future<Output = ()>) -> Result<(), ServeError> {
        let Self { context, mounted, threads, webhooks, databases } = self;
        let acceptor =
            Arc::new(Acceptor::new((*context.options).clone(), context.closing.clone(), context.traffic.clone()));
        let certificates: Vec<_> = listeners.iter().filter_map(|listener| listener.tls.clone()).collect();
        let mut watching = JoinSet::new();
        for tls in &certificates {
            let service = context.service.clone();
            watching.spawn(boxed(watch(tls.clone(), move || service.wall(), acceptor.clone())));
        }
        if let Some((databases, node)) = databases.as_ref().zip(context.of_node()) {
            databases.serve_peers(&node.service);
        }
        let mut app = App::new(context, certificates, mounted, webhooks);
        app.databases = databases;
        app.streams.spawn(&mut watching);
        app.admin.spawn(&mut watching);
        let routes = app.routes();
        let served = listen(acceptor, Arc::new(threads), listeners, routes, shutdown).await;
        watching.shutdown().await;
        served
    }
}

impl Server<highwater_node::Handle> {
    /// [`Self::serve`], compiled in this crate. Generic code is compiled in the caller's crate, and the command line is
    /// built with little optimization.
    #[inline(never)]
    pub fn serve_boxed(
        self,
        listeners: Vec<Listener>,
        shutdown: Pin<Box<dyn Future<Output = ()> + Send>>,
    ) -> Pin<Box<dyn Future<Output = Result<(), ServeError>> + Send>> {
        Box::pin(self.serve(listeners, shutdown))
    }
}
