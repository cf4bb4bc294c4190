//! Routes requests to services, with authorization and shared headers around them.

use crate::admin::{self, Admin};
use crate::auth::{self, Guard, RequestHead};
use crate::console;
use crate::context::Context;
use crate::core::cors::AllowedOrigins;
use crate::core::drain::RequestBody;
use crate::core::mount::{self, Mounted};
use crate::core::observe::Observed;
use crate::core::options::HttpOptions;
use crate::core::outbound::Outbound;
use crate::core::paths::{self, below_streams, is_operator, is_queue_api, is_queues, is_xrpc};
use crate::core::policy::Arrival;
use crate::core::routes::{ResponseFuture, Routes};
use crate::core::tls::Tls;
use crate::core::wakeups::IncomingBody;
use crate::core::{access, cors, date_header, drain, head_limits, headers};
use crate::error::{Code, Error};
use crate::queues::{self, Queues};
use crate::service::Service;
use crate::sqs::{self, Sqs};
use crate::streams::databases::{self, Databases};
use crate::streams::{self, Streams, identify};
use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use highwater_control::{Scope, View};
use highwater_node::Handle;
use hyper::body::Body as _;
use std::net::IpAddr;
use std::sync::Arc;

/// Builds the routes of a service that calls the node's `Handle` directly.
type NodeRoutes = fn(Context<Handle>) -> Router;

/// Services that need a real node. Their paths require the admin scope and an admin listener, unless `scope` and
/// `ListenerPolicy::offers` say otherwise.
const NODE_SERVICES: &[NodeRoutes] = &[admin::cluster::routes, admin::streams::routes, |_| console::routes()];

/// The states of all services.
#[derive(Clone)]
pub(crate) struct App<S> {
    context: Context<S>,
    pub(crate) streams: Streams<S>,
    pub(crate) databases: Option<Databases>,
    /// Needs a real node.
    queues: Option<Queues>,
    sqs: Option<Sqs>,
    pub(crate) admin: Admin<S>,
    mounted: Option<Arc<Mounted>>,
}

impl<S: Service> App<S> {
    pub(crate) fn new(
        context: Context<S>,
        certificates: Vec<Tls>,
        mounted: Option<Arc<Mounted>>,
        webhooks: Outbound,
    ) -> Self {
        let streams = Streams::new(context.clone(), webhooks);
        let admin = Admin {
            context: context.clone(),
            certificates,
            mounted: mounted.clone(),
            metrics: vec![Arc::new(streams.clone())],
            history: Arc::default(),
        };
        let queues = context.of_node().map(Queues::new);
        let sqs = context.of_node().zip(queues.as_ref()).map(|(node, queues)| Sqs::new(node, queues));
        Self { databases: None, queues, sqs, context, streams, admin, mounted }
    }

    /// All routes. Each listener's policy restricts which of them it serves.
    pub(crate) fn routes(self) -> Routes {
        let app = Arc::new(self.clone());
        let direct = move |request: Request<IncomingBody>, arrival| -> ResponseFuture {
            let app = Arc::clone(&app);
            let (parts, body) = request.into_parts();
            let mut head = RequestHead::new(parts, arrival);
            let (mut exchange, body) = Exchange::begin(&app.context, &mut head, body);
            Box::pin(async move {
                let mut response = match body {
                    Ok(body) => fallback(&app, &mut head, body).await,
                    Err(rejection) => *rejection,
                };
                if auth::is_auth_failure(&response) {
                    response = Box::pin(exchange.confirm_rejection(&app.context, &head, response)).await;
                }
                exchange.end(&app.context, head.uri.path(), &mut response).await;
                match head.method {
                    Method::HEAD => response = without_body(response),
                    Method::GET if exchange.streams => {
                        response = streams::event_source::keep_reconnecting(&head, response)
                    }
                    _ => {}
                }
                headers::recycle(std::mem::take(&mut head.headers));
                Ok(response)
            })
        };
        Routes { others: routes(self), direct: Some(Arc::new(direct)) }
    }
}

/// Builds a router that serves all routes over `service`.
///
/// [`crate::serve`] refuses to serve them on any but a loopback listener. Only [`crate::Server`] also delivers
/// subscriptions and cleans up after expired forks.
pub fn router<S: Service>(service: S, options: HttpOptions) -> Router {
    routes(App::new(Context::new(service, options), Vec::new(), None, Outbound::new(Vec::new())))
}

fn routes<S: Service>(app: App<S>) -> Router {
    let mut router = admin::routes(app.admin.clone());
    if let Some(node) = app.context.of_node() {
        router = NODE_SERVICES.iter().fold(router, |router, routes| router.merge(routes(node.clone())));
    }
    let layer = middleware::from_fn_with_state(app.context.clone(), layer::<S>);
    let app = Arc::new(app);
    router
        .method_not_allowed_fallback(async || Error::method_not_allowed("GET, HEAD"))
        .fallback(move |request: Request| async move {
            let (parts, body) = request.into_parts();
            fallback(&app, &mut RequestHead::from_extensions(parts), body).await
        })
        .layer(layer)
}

async fn layer<S: Service>(State(context): State<Context<S>>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let mut head = RequestHead::from_extensions(parts);
    let (mut exchange, body) = Exchange::begin(&context, &mut head, body);
    let uri = head.uri.clone();
    let mut response = match body {
        Ok(body) => next.run(Request::from_parts(head.into_parts(), body)).await,
        Err(rejection) => exchange.confirm_rejection(&context, &head, *rejection).await,
    };
    exchange.end(&context, uri.path(), &mut response).await;
    response
}

/// Turns a response into one for HEAD, which keeps the length but has no body.
fn without_body(mut response: Response) -> Response {
    if let Some(length) = response.body().size_hint().exact()
        && !response.headers().contains_key(header::CONTENT_LENGTH)
    {
        response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    }
    *response.body_mut() = Body::empty();
    response
}

/// The per-request work before and after every handler: authorization, shared headers and metrics. It is two calls
/// rather than one wrapper, whose future would hold several copies of the request.
struct Exchange {
    streams: bool,
    xrpc: bool,
    is_head: bool,
    /// A POST to a stream that no browser page has sent.
    plain_post: bool,
    open: bool,
    allowed_origins: AllowedOrigins,
    unread_body: Option<drain::UnreadBody>,
    observed: Observed,
    client: IpAddr,
    credential: Option<HeaderValue>,
    /// The keys at the start of a request that was not given an `Authority`.
    view: Option<Arc<View>>,
}

impl Exchange {
    /// Authorizes a request. Returns its body, or the response that rejects it.
    fn begin<S: Service>(
        context: &Context<S>,
        head: &mut RequestHead,
        body: impl RequestBody,
    ) -> (Self, Result<Body, Box<Response>>) {
        let (body, unread_body) = drain::watch(head, body);
        resolve_client_address(head);
        let streams = below_streams(head.uri.path()).is_some();
        // Every SQS signature is different, so repeated failures are recognised by their address.
        let credential = headers::get_rare(&head.headers, &header::AUTHORIZATION).filter(|_| !is_sqs(head)).cloned();
        let observed = Observed::begin(head, &head.arrival);
        let Authorized { open, allowed_origins, body, view } = authorize(context, head, body);
        let exchange = Self {
            streams,
            xrpc: is_xrpc(head.uri.path()),
            is_head: head.method == Method::HEAD,
            plain_post: streams && head.method == Method::POST && !headers::has(&head.headers, &header::ORIGIN),
            open,
            allowed_origins,
            unread_body,
            observed,
            client: head.arrival.client,
            credential,
            view,
        };
        let body = body.map_err(|(error, _)| Box::new(rejection(head, error)));
        (exchange, body)
    }

    /// Replaces a 401 or 403 by a retryable error unless this node's keys are current: another node may just have
    /// created the key, or given its account a bucket.
    async fn confirm_rejection<S: Service>(
        &self,
        context: &Context<S>,
        head: &RequestHead,
        response: Response,
    ) -> Response {
        let has_key = head.headers.contains_key(header::AUTHORIZATION) || auth::token::in_url(head).is_some();
        // Monitoring must also respond without a majority.
        if !auth::is_auth_failure(&response) || !has_key || is_public(head) || is_monitoring(head) {
            return response;
        }
        // An admitted request may have been ended by a later change, so the keys that admitted it do not count.
        let is_admitted = head.authority.is_some();
        let view = if is_admitted { context.guard.view().ok() } else { self.view.clone() };
        let Some(view) = view else { return response };
        match context.confirm_view(&view).await {
            Ok(()) => response,
            Err(error) => rejection(head, error),
        }
    }

    /// Adds the shared headers, counts the response, and drains an unread body.
    async fn end<S: Service>(&mut self, context: &Context<S>, path: &str, response: &mut Response) {
        if self.streams && self.is_head && (self.open || auth::may_identify_server(response.status())) {
            identify(response.headers_mut(), context.service.identity());
        }
        if self.plain_post && response.status().is_success() && response.body().is_end_stream() {
            cors::mark_plain_append(response.headers_mut());
        } else {
            if self.streams {
                cors::mark_stream(response.headers_mut(), &self.allowed_origins);
            }
            if self.xrpc {
                cors::mark_shared(response.headers_mut());
            }
            cors::mark(response.headers_mut());
        }
        date_header::mark(response.headers_mut(), context.service.wall());
        self.observed.end(&context.counts, &context.traffic, &context.options, path, response);
        if let Some(unread_body) = self.unread_body.take() {
            unread_body.follow(response, &context.options);
        }
        // The PDS limits failed requests itself.
        if !self.open && !self.xrpc && auth::is_auth_failure(response) {
            Box::pin(context.guard.delay_rejection(auth::throttle_key(self.credential.as_ref(), self.client))).await;
        }
    }
}

/// An error in the format of the API that the request is for.
fn rejection(head: &RequestHead, error: Error) -> Response {
    if is_xrpc(head.uri.path()) {
        mount::xrpc_error(&error)
    } else if is_queue_api(head.uri.path()) {
        queues::rejection(head, error)
    } else if is_sqs(head) {
        sqs::rejection(head, error)
    } else {
        error.into_response()
    }
}

/// The result of authorizing a request.
struct Authorized {
    /// Whether it needs no key.
    open: bool,
    /// Which browser pages may read the response.
    allowed_origins: AllowedOrigins,
    /// Its body, with the error if it was rejected.
    body: Result<Body, (Error, Body)>,
    /// The keys that it was checked against, unless its `Authority` holds them.
    view: Option<Arc<View>>,
}

/// Authenticates and authorizes a request.
fn authorize<S: Service>(context: &Context<S>, head: &mut RequestHead, body: Body) -> Authorized {
    let arrival = &head.arrival;
    let current_view = context.guard.view();
    let is_stale = current_view.is_err();
    let view = current_view.or_else(|unavailable| {
        // Without a majority, fall back to the last known keys for two kinds of request. An operator needs monitoring
        // most at that time, and it reveals no stored data. For a delivery, the queue service rejects stale keys unless
        // the queue allows them.
        let node = context.of_node().filter(|_| is_monitoring(head) || is_delivery(head));
        node.and_then(|node| node.service.stale_control_view()).ok_or(unavailable)
    });
    let open = arrival.front.open && view.as_ref().is_ok_and(|view| !view.is_keyed());
    let allowed_origins = access::allowed_origins(head, &arrival.front, open);
    let fits = head_limits::check_head(head).and_then(|()| access::check(head, arrival, &allowed_origins, open));
    let authority = fits.and_then(|()| {
        // A signature covers the body, so the SQS endpoint checks it.
        if is_public(head) || !open && is_sqs(head) {
            return Ok(None);
        }
        let mut authority = match Guard::authenticate(view.clone()?, head, context.service.wall(), open) {
            // The key may be newer than this node's list, and work on another node.
            Err(_) if is_stale && is_delivery(head) => return Err(auth::unavailable()),
            result => result?,
        };
        authority.is_stale = is_stale;
        // A stream's permission depends on its path, so the stream service checks it after parsing.
        if let Some(scope) = scope(head.uri.path()) {
            authority.permit_anywhere(scope)?;
        }
        Ok(Some(authority))
    });
    let view = view.ok().filter(|_| !matches!(authority, Ok(Some(_))));
    let body = match authority {
        Err(error) => Err((error, body)),
        Ok(None) => Ok(body),
        Ok(Some(mut authority)) => {
            let metered = context.guard.meter(&mut authority, &head.method, body);
            head.authority = Some(authority);
            metered
        }
    };
    Authorized { open, allowed_origins, body, view }
}

fn is_sqs(head: &Parts) -> bool {
    paths::is_sqs(&head.method, head.uri.path(), &head.headers)
}

/// Whether a request needs no API key: probes, stream preflights, and routes with their own authentication.
fn is_public(head: &Parts) -> bool {
    let path = head.uri.path();
    matches!(path, "/healthz" | "/readyz" | "/openapi.json")
        || console::serves(head)
        // A HEAD response would name the cluster.
        || head.method != Method::HEAD && streams::subscriptions::is_public(path)
        || is_xrpc(path)
        || head.method == Method::OPTIONS && below_streams(path).is_some()
}

fn is_monitoring(head: &Parts) -> bool {
    matches!(head.method, Method::GET | Method::HEAD)
        && matches!(
            head.uri.path(),
            "/metrics" | "/v1/admin/status" | "/v1/admin/cluster" | "/v1/admin/problems" | "/v1/admin/history"
        )
}

/// Whether a queue with `receiveWithoutMajority` may serve this request.
fn is_delivery(head: &Parts) -> bool {
    match head.method {
        Method::POST => paths::is_lease_operation(head.uri.path()),
        // With a stale key, a creation only reads the existing queue.
        Method::GET | Method::PUT => paths::is_queue_description(head.uri.path()),
        _ => false,
    }
}

/// The scope that a path requires, or `None` for streams and queues. Unknown paths require admin.
fn scope(path: &str) -> Option<Scope> {
    match path {
        "/metrics" | "/v1/admin/status" => Some(Scope::Metrics),
        path if below_streams(path).is_some() || is_queues(path) || paths::is_databases(path) => None,
        paths::TOKENS => None,
        _ => Some(Scope::Admin),
    }
}

/// Determines the client's address from the request's headers.
fn resolve_client_address(head: &mut RequestHead) {
    let Arrival { peer, front, .. } = &head.arrival;
    if !front.proxies.is_empty() {
        head.arrival.client = front.client(peer.ip(), &head.headers);
    }
}

/// Stream paths have any depth and encoding, so they are matched here instead of by the router.
async fn fallback<S: Service>(app: &App<S>, head: &mut RequestHead, body: Body) -> Response {
    if let Some(redirect) = console::redirect(head) {
        return redirect;
    }
    if let Some(endpoint) = app.sqs.as_ref().filter(|_| is_sqs(head)) {
        return Box::pin(sqs::dispatch(endpoint, head, body)).await;
    }
    let path = head.uri.path();
    if is_xrpc(path) || is_operator(path) {
        let request = Request::from_parts(Parts::clone(head), body);
        return Box::pin(mount::serve(app.mounted.as_deref(), &head.arrival, request)).await;
    }
    if paths::is_databases(path) {
        let served = databases::serve(app.context.of_node(), app.databases.as_ref(), head, body);
        return Box::pin(served).await.unwrap_or_else(|error| error.with_request_target(&head.uri).into_response());
    }
    if below_streams(head.uri.path()).is_none() {
        if let Some(queues) = app.queues.as_ref().filter(|_| is_queue_api(head.uri.path())) {
            return queues::dispatch(queues, head, body).await;
        }
        if head.uri.path() == paths::TOKENS {
            return Box::pin(streams::tokens::create(&app.context, head, body)).await.into_response();
        }
        return Error::new(Code::NotFound, "unknown path; streams are under /v1/stream/ and queues under /v1/queues")
            .into_response();
    }
    // Handlers drop an unneeded body before responding, so that it can be drained.
    let answer = streams::dispatch(&app.streams, head, body).await;
    answer.unwrap_or_else(|error| error.with_request_target(&head.uri).into_response())
}
