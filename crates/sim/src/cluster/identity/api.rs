//! The production XRPC and management routes of one PDS leader, called without sockets from a fiber.

use super::directory::Directory;
use crate::cluster::fiber::{Wait, suspend};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use highwater_base::random::SplitMix;
use highwater_base::{Clock, Millis};
use highwater_host::Host;
use highwater_repo::key::{Curve, SigningKey};
use highwater_xrpc::operator::{self, Announcer, CrawlOutcome};
use highwater_xrpc::passwords::Cost;
use highwater_xrpc::{Auth, AuthOptions, Context, Dependencies, Options, Services, simulation};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Poll, Waker};
use tokio::runtime::Runtime;
use tower::ServiceExt as _;

/// Why a client's attempt failed, for the trace.
#[derive(Debug)]
pub(super) struct Failed(pub String);

pub(super) type Attempt<T = ()> = Result<T, Failed>;

pub(super) fn key(seed: u8) -> SigningKey {
    SigningKey::from_secret(Curve::K256, &[seed; 32]).expect("a valid secret")
}

struct NoRelays;

impl Announcer for NoRelays {
    fn announce(&self, _: &Host, _: bool) -> Vec<CrawlOutcome> {
        Vec::new()
    }

    fn relays(&self) -> Value {
        json!([])
    }
}

/// The PDS's clock, with time that passes only for the schedule of its background work.
struct SkippingClock {
    inner: Arc<dyn Clock>,
    skipped_ms: AtomicU64,
}

impl Clock for SkippingClock {
    fn wall(&self) -> Millis {
        self.inner.wall()
    }

    fn monotonic(&self) -> u64 {
        self.inner.monotonic() + self.skipped_ms.load(Ordering::Relaxed)
    }
}

pub(super) struct Api {
    pub context: Arc<Context>,
    pub directory: Arc<Directory>,
    clock: Arc<SkippingClock>,
    routes: Router,
    /// Handlers register timeouts with it. It never runs, so real time has no effect.
    timers: Runtime,
}

impl Api {
    pub fn open(host: Host, public_url: &str, directory: Arc<Directory>) -> Attempt<Self> {
        let cost = Cost { memory_kib: 8, passes: 1, lanes: 1 };
        let auth =
            Auth::open(&host, AuthOptions { admin_password: None, cost }).map_err(|error| Failed(error.to_string()))?;
        let mut options = Options { public_url: public_url.to_owned(), ..Options::new(host.zone()) };
        options.rates.enabled = false;
        let mut services = Services::default();
        services.rotation_keys = vec![key(1)];
        services.simulated_directory = Some(directory.clone());
        let random = Box::new(SplitMix::new(host.random_u64()));
        let clock = Arc::new(SkippingClock { inner: host.clock(), skipped_ms: AtomicU64::new(0) });
        let dependencies = Dependencies { clock: clock.clone(), random, gatekeeper: Arc::new(auth) };
        let context = Arc::new(Context::new(host, options, dependencies).with_services(services));
        let routes =
            highwater_xrpc::router(context.clone()).merge(operator::router(context.clone(), Arc::new(NoRelays)));
        let timers = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        Ok(Self { context, directory, clock, routes, timers })
    }

    fn block_on<T>(&self, future: impl Future<Output = T>) -> Attempt<T> {
        simulation::adopt_thread();
        let _entered = self.timers.enter();
        let mut future = std::pin::pin!(future);
        loop {
            suspend(Wait::Sleep(2)).map_err(|_| Failed("the process was killed".into()))?;
            if let Poll::Ready(output) = future.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())) {
                return Ok(output);
            }
        }
    }

    pub fn send(&self, verb: &str, path: &str, token: &str, body: Vec<u8>) -> Attempt<Value> {
        let request = Request::builder().method(verb).uri(path).header("content-type", "application/json");
        let request = request.header("authorization", format!("Bearer {token}")).body(Body::from(body));
        let Ok(response) = self.block_on(self.routes.clone().oneshot(request.expect("a valid request")))?;
        let status = response.status();
        let body = self.block_on(to_bytes(response.into_body(), usize::MAX))?.expect("a body in memory");
        let body = serde_json::from_slice(&body).unwrap_or_default();
        if status.is_success() { Ok(body) } else { Err(Failed(format!("{path}: {status} {body}"))) }
    }

    pub fn xrpc(&self, method: &str, token: &str, input: Value) -> Attempt<Value> {
        self.send("POST", &format!("/xrpc/com.atproto.{method}"), token, input.to_string().into())
    }

    pub fn manage(&self, path: &str, input: Value) -> Attempt<Value> {
        self.send("POST", &format!("/v1/pds/{path}"), "", input.to_string().into())
    }

    pub fn skip_time(&self, ms: u64) {
        self.clock.skipped_ms.fetch_add(ms, Ordering::Relaxed);
    }

    pub fn background_round(&self) -> Attempt {
        self.block_on(highwater_xrpc::check_identities(&self.context))
    }

    pub fn warnings(&self) -> Attempt<Vec<String>> {
        let status = self.send("GET", "/v1/pds/status", "", Vec::new())?;
        Ok(serde_json::from_value(status["warnings"].clone()).expect("a list of texts"))
    }
}
