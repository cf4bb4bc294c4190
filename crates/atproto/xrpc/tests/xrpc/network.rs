//! A mock of the PLC directory (the `did:plc` registry) and the AppView (Bluesky's indexing service), and helpers for
//! test servers that use it.

use crate::auth_server::{AuthServer, PASSWORD};
use crate::stream::newest;
use crate::wire::Response;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{any, get, post};
use axum::{Json, Router};
use highwater_host::Delivery;
use highwater_pds::relay::delivery::Lookup;
use highwater_repo::key::{Curve, SigningKey};
use highwater_xrpc::operator::{self, Announcer, CrawlOutcome};
use highwater_xrpc::{AppView, Services};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

#[derive(Default)]
pub struct Contents {
    /// Each DID's operations.
    pub logs: BTreeMap<String, Vec<Value>>,
    pub is_down: bool,
    /// If set, lookups get 429 and are counted here.
    pub throttled: Option<usize>,
    /// Whether to store operations but respond with an error, as if the response were lost.
    pub loses_responses: bool,
    /// The AppView's `atproto-repo-rev`, status and body.
    pub view: (String, u16, Value),
}

type Shared = State<Arc<Mutex<Contents>>>;

pub struct Network {
    url: String,
    contents: Arc<Mutex<Contents>>,
    _runtime: Runtime,
}

async fn last(State(contents): Shared, Path(did): Path<String>) -> axum::response::Result<Json<Value>> {
    let mut contents = contents.lock().expect("a lock");
    if let Some(count) = &mut contents.throttled {
        *count += 1;
        return Err((StatusCode::TOO_MANY_REQUESTS, [("retry-after", "300")]).into());
    }
    if contents.is_down {
        return Err(StatusCode::SERVICE_UNAVAILABLE.into());
    }
    contents.logs.get(&did).and_then(|log| log.last()).cloned().map(Json).ok_or(StatusCode::NOT_FOUND.into())
}

async fn log(State(contents): Shared, Path(did): Path<String>) -> Json<Vec<Value>> {
    Json(contents.lock().expect("a lock").logs[&did].clone())
}

async fn append(State(contents): Shared, Path(did): Path<String>, Json(operation): Json<Value>) -> StatusCode {
    let mut contents = contents.lock().expect("a lock");
    contents.logs.entry(did).or_default().push(operation);
    if contents.loses_responses { StatusCode::GATEWAY_TIMEOUT } else { StatusCode::OK }
}

async fn view(State(contents): Shared) -> impl axum::response::IntoResponse {
    let (rev, status, body) = contents.lock().expect("a lock").view.clone();
    (StatusCode::from_u16(status).expect("a status"), [("atproto-repo-rev", rev)], Json(body))
}

pub fn rotation_key(seed: u8) -> SigningKey {
    SigningKey::from_secret(Curve::K256, &[seed; 32]).expect("a key")
}

impl Network {
    pub fn start() -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let (url, contents) = (format!("http://{}", listener.local_addr().expect("an address")), Arc::default());
        let routes = Router::new()
            .route("/{did}/log", get(log))
            .route("/{did}/log/last", get(last))
            .route("/{did}", post(append))
            .route("/xrpc/{method}", any(view));
        let routes = routes.with_state(Arc::clone(&contents));
        runtime.spawn(async move { axum::serve(listener, routes).await });
        Self { url, contents, _runtime: runtime }
    }

    pub fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().expect("a lock")
    }

    pub fn document(&self, did: &str) -> Value {
        self.contents().logs[did].last().expect("an operation").clone()
    }

    /// Changes a document, as its owner can with a rotation key.
    pub fn edit(&self, did: &str, change: impl FnOnce(&mut Value)) {
        let mut operation = self.document(did);
        change(&mut operation);
        self.contents().logs.entry(did.to_owned()).or_default().push(operation);
    }

    pub fn move_away(&self, did: &str) {
        self.edit(did, |document| {
            document["services"]["atproto_pds"]["endpoint"] = "https://new.test".into();
            document["verificationMethods"]["atproto"] = rotation_key(9).public().did_key().into();
        });
    }

    pub fn services(&self, rotation_keys: &[u8]) -> Services {
        let mut services = Services::default();
        services.plc_url = Some(self.url.clone());
        services.appview = Some(AppView { url: self.url.clone(), did: "did:web:appview.test".into() });
        services.report_service = Some("did:web:appview.test#bsky_appview".into());
        services.rotation_keys = rotation_keys.iter().copied().map(rotation_key).collect();
        services
    }

    /// Starts a server at `https://pds.test` that publishes its DIDs to this mock.
    pub fn server(&self) -> AuthServer {
        self.server_in(tempfile::tempdir().expect("a directory"))
    }

    pub fn server_in(&self, directory: TempDir) -> AuthServer {
        AuthServer::in_directory(directory, "https://pds.test", self.services(&[1]))
    }
}

/// A person's account and access token.
pub struct Person {
    pub did: String,
    pub token: String,
}

impl Person {
    pub fn of(response: &Response) -> Self {
        let body = response.ok();
        Self { did: text(&body["did"]), token: text(&body["accessJwt"]) }
    }
}

pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not text")).to_owned()
}

#[track_caller]
pub fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

struct NoRelays;

impl Announcer for NoRelays {
    fn announce(&self, _: &highwater_host::Host, _: bool) -> Vec<CrawlOutcome> {
        Vec::new()
    }

    fn relays(&self) -> Value {
        json!([])
    }

    fn look_up(&self, _: &str, _: &str) -> Option<Lookup> {
        Some(Lookup::NotFound)
    }
}

impl AuthServer {
    pub fn invite(&self) -> String {
        text(&self.admin("com.atproto.server.createInviteCode", Some(json!({ "useCount": 1 }))).ok()["code"])
    }

    pub fn try_sign_up(&self, name: &str, code: &str) -> Response {
        let (handle, email) = (format!("{name}.pds.test"), format!("{name}@mail.test"));
        let input = json!({ "handle": handle, "email": email, "password": PASSWORD, "inviteCode": code });
        self.send("com.atproto.server.createAccount", &[], Some(input))
    }

    pub fn sign_up(&self, name: &str) -> Person {
        Person::of(&self.try_sign_up(name, &self.invite()))
    }

    /// Calls `com.atproto.{method}`. A null input makes it a query.
    pub fn call_as(&self, person: &Person, method: &str, input: Value) -> Response {
        self.call(&format!("com.atproto.{method}"), &person.token, Some(input).filter(|input| !input.is_null()))
    }

    /// Posts to `/v1/pds/accounts/{did}/{what}`.
    pub fn operate(&self, did: &str, what: &str, input: &Value) -> Response {
        self.manage(&format!("accounts/{did}/{what}"), input)
    }

    /// Posts to `/v1/pds/{path}`.
    pub fn manage(&self, path: &str, input: &Value) -> Response {
        self.management_request("POST", path, Some(input.to_string().as_bytes()))
    }

    pub fn management_request(&self, method: &str, path: &str, body: Option<&[u8]>) -> Response {
        let listener = self.server.runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let address = listener.local_addr().expect("an address");
        let routes = operator::router(Arc::clone(&self.server.context), Arc::new(NoRelays));
        self.server.runtime.spawn(async move { axum::serve(listener, routes).await });
        crate::wire::request_once(address, method, &format!("/v1/pds/{path}"), &[], body)
    }

    pub fn unannounced(&self) -> Value {
        operator::status(&self.server.context, &NoRelays)["accounts"]["unannounced"].clone()
    }

    /// The warnings of `pds status`, as one text.
    pub fn warnings(&self) -> String {
        operator::status(&self.server.context, &NoRelays)["warnings"].to_string()
    }

    pub fn start_upkeep(&self) {
        self.server.runtime.spawn(highwater_xrpc::upkeep(self.server.context.clone()));
    }

    /// Runs one round of the background work.
    pub fn check_identities(&self) {
        self.server.runtime.block_on(highwater_xrpc::check_identities(&self.server.context));
    }

    pub fn token(&self, did: &str, purpose: &str) -> String {
        text(&self.operate(did, "token", &json!({ "purpose": purpose })).ok()["token"])
    }

    /// The types of an account's firehose events so far.
    pub fn events(&self, did: &str) -> Vec<&'static str> {
        let subscribe = || self.server.host.subscribe(Some(0)).expect("a subscription");
        // A background change shows in the state before its events are published.
        wait_until("every event is published", || {
            let mut subscription = subscribe();
            while let Some(Delivery::Frames(_)) = subscription.take() {}
            subscription.cursor() >= newest(&self.server)
        });
        let (mut subscription, mut kinds) = (subscribe(), Vec::new());
        let has = |frame: &[u8], text: &str| frame.windows(text.len()).any(|window| window == text.as_bytes());
        while let Some(Delivery::Frames(frames)) = subscription.take() {
            for frame in frames.iter().filter(|frame| has(frame, did)) {
                kinds.extend(["#identity", "#account", "#sync", "#commit"].into_iter().find(|kind| has(frame, kind)));
            }
        }
        kinds
    }
}
