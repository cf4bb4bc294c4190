//! The state that all services share. Each service wraps it in a state of its own.

use crate::auth::{self, Guard, RequestHead};
use crate::core::body::{self, CompleteBody};
use crate::core::closing::Closing;
use crate::core::metrics::Counts;
use crate::core::options::HttpOptions;
use crate::core::traffic::Traffic;
use crate::error::{Code, Error};
use crate::service::Service;
use axum::body::Body;
use axum::http::Version;
use highwater_control::View;
use highwater_node::Handle;
use highwater_node::read_budget::ReadBudget;
use hyper::body::Body as _;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::sync::Arc;

/// The limit on a JSON body. It fits an account with 256 buckets of the longest names.
const JSON_BYTES_MAX: u64 = 512 << 10;

/// The node, limits, authentication and counters of one server.
#[derive(Debug, Clone)]
pub(crate) struct Context<S> {
    pub service: S,
    pub options: Arc<HttpOptions>,
    /// Memory budget of responses that clients have not read yet.
    pub response_budget: ReadBudget,
    /// Signals shutdown to requests that wait.
    pub closing: Closing,
    pub guard: Arc<Guard>,
    pub counts: Arc<Counts>,
    pub traffic: Arc<Traffic>,
}

impl<S: Service> Context<S> {
    pub(crate) fn new(service: S, options: HttpOptions) -> Self {
        let guard = Arc::new(Guard::new(service.control_view()));
        if let Some(node) = (&service as &dyn Any).downcast_ref::<Handle>() {
            node.share_rates(guard.clone());
        }
        Self {
            response_budget: ReadBudget::new(options.answer_bytes_held_max, options.answer_room_wait_ms_max),
            guard,
            service,
            options: Arc::new(options),
            closing: Closing::default(),
            counts: Arc::default(),
            traffic: Arc::default(),
        }
    }

    /// This context with the node's own `Handle`; `None` over any other `Service`, such as a test double.
    pub(crate) fn of_node(&self) -> Option<&Context<Handle>> {
        (self as &dyn Any).downcast_ref()
    }

    /// Confirms that `view` has the cluster's current keys and accounts, before a request is rejected because of them.
    /// # Errors
    /// `AUTHENTICATION_UNAVAILABLE` if it does not, or this node cannot find out.
    pub(crate) async fn confirm_view(&self, view: &Arc<View>) -> Result<(), Error> {
        let Some(node) = self.of_node().map(|context| &context.service).filter(|node| node.is_member()) else {
            return Ok(());
        };
        Box::pin(node.current_topology()).await.map_err(|_| auth::unavailable())?;
        if Arc::ptr_eq(view, &self.guard.view()?) {
            return Ok(());
        }
        Err(Error::new(Code::AuthenticationUnavailable, "the keys or accounts have just changed; try again"))
    }

    /// Reads a whole request body, then checks the key again: it may have been revoked in the meantime.
    pub(crate) async fn read_body(&self, body: Body, head: &RequestHead) -> Result<CompleteBody<S::Admission>, Error> {
        // In HTTP/2, a body that waits would use up the window of the other requests on its connection.
        let node = self.of_node().filter(|_| head.version < Version::HTTP_2).map(|context| &context.service);
        let whole = body::read(body, |bytes| Ok(self.service.admit(bytes)?), node, &self.options).await?;
        auth::reauthorize(&self.guard, &self.service, head)?;
        Ok(whole)
    }

    /// Reads the JSON body of a management request.
    pub(crate) async fn read_json<T: DeserializeOwned>(&self, head: &RequestHead, body: Body) -> Result<T, Error> {
        let invalid = |message: String| Error::new(Code::InvalidRequest, message);
        let too_long = || invalid(format!("the request body exceeds the limit of {JSON_BYTES_MAX} bytes"));
        if body.size_hint().lower() > JSON_BYTES_MAX {
            return Err(too_long());
        }
        let whole = self.read_body(body, head).await?;
        if whole.bytes.len() as u64 > JSON_BYTES_MAX {
            return Err(too_long());
        }
        serde_json::from_slice(&whole.bytes).map_err(|error| invalid(format!("invalid request body: {error}")))
    }
}
