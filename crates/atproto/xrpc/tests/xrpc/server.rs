//! A test fixture: an XRPC server on a loopback port, with its node in a temporary directory. By default, an account's
//! DID serves as its bearer token.

use crate::wire::{self, Response};
use axum::http::header;
use axum::http::request::Parts;
use highwater_base::Clock;
use highwater_base::random::SplitMix;
use highwater_disk::{OsDisk, SystemClock, SystemRandom};
use highwater_host::{Host, NewAccount};
use highwater_node::{Config, Node};
use highwater_pds::lifecycle::Change;
use highwater_pds::{Account, AccountId, Authority, Position};
use highwater_repo::key::Curve;
use highwater_xrpc::{Access, Authenticator, Context, Dependencies, Error, Name, Options, Scope, Services};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

pub const ZONE: &str = "pds.test";

/// Accepts an account's DID as its bearer token.
#[derive(Debug)]
struct ByName;

impl Authenticator for ByName {
    fn access(&self, context: &Context, head: &Parts) -> Result<Access, Error> {
        let missing = || Error::new(Name::AuthMissing, "a test names a DID");
        let value = head.headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let did = value.and_then(|value| value.strip_prefix("Bearer ")).ok_or_else(missing)?;
        let account = context.host.state(|state| state.by_did(did).map(|account| account.id));
        Ok(Access { account: account.ok_or_else(missing)?, scope: Scope::Full, authority: Authority::Server })
    }
}

/// A running server; it stops when dropped.
pub struct Server {
    pub address: SocketAddr,
    pub host: Host,
    pub context: Arc<Context>,
    pub runtime: Runtime,
    /// The startup report.
    pub boot: highwater_host::Boot,
    running: Option<highwater_host::Running>,
    _node: Mutex<Node>,
    directory: Option<TempDir>,
}

impl Server {
    pub fn start() -> Self {
        Self::with(|_| (), |_| ())
    }

    pub fn with(change: impl FnOnce(&mut Options), host: impl FnOnce(&mut highwater_host::Options)) -> Self {
        Self::guarded(change, host, Arc::new(SystemClock::default()), |_| Arc::new(ByName))
    }

    /// Starts with a custom clock and authenticator.
    pub fn guarded(
        change: impl FnOnce(&mut Options),
        host: impl FnOnce(&mut highwater_host::Options),
        clock: Arc<dyn Clock>,
        authenticator: impl FnOnce(&Host) -> Arc<dyn Authenticator>,
    ) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        Self::in_directory(directory, change, host, clock, authenticator, Services::default())
    }

    /// Starts on an existing directory.
    pub fn at(directory: TempDir) -> Self {
        Self::in_directory(
            directory,
            |_| (),
            |_| (),
            Arc::new(SystemClock::default()),
            |_| Arc::new(ByName),
            Services::default(),
        )
    }

    pub fn in_directory(
        directory: TempDir,
        change: impl FnOnce(&mut Options),
        host: impl FnOnce(&mut highwater_host::Options),
        clock: Arc<dyn Clock>,
        authenticator: impl FnOnce(&Host) -> Arc<dyn Authenticator>,
        services: Services,
    ) -> Self {
        let mut hosting = highwater_host::Options::new(directory.path().join("pds"), ZONE);
        let config = Config {
            groups: 1,
            wal_segment_bytes: hosting.log.segment_bytes,
            wal_bytes_max: hosting.log.log_bytes_max,
            ..Config::new(directory.path())
        };
        let node = Node::open(config, Arc::new(OsDisk::new()), Arc::new(SystemClock::new()), Box::new(SystemRandom));
        let node = node.expect("the node opens");
        host(&mut hosting);
        let dependencies = highwater_host::Dependencies {
            disk: Arc::new(OsDisk::default()),
            clock: Arc::clone(&clock),
            random: Box::new(SystemRandom),
            sealer: None,
        };
        let joined = Host::join(&node.handle().pds(), hosting, dependencies).expect("the directory opens");
        let (host, worker, boot) = joined.expect("a single node leads");
        let running = worker.spawn().expect("a thread");
        let mut options = Options::new(host.zone());
        // Tests send many requests from one address.
        options.rates.enabled = false;
        change(&mut options);
        let dependencies = Dependencies {
            clock,
            random: Box::new(SplitMix::new(host.random_u64())),
            gatekeeper: authenticator(&host),
        };
        let context = Arc::new(Context::new(host.clone(), options, dependencies).with_services(services));
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let address = listener.local_addr().expect("an address");
        let router = highwater_xrpc::router(Arc::clone(&context));
        let service = router.into_make_service_with_connect_info::<SocketAddr>();
        runtime.spawn(async move { axum::serve(listener, service).await });
        Self {
            address,
            host,
            context,
            runtime,
            boot,
            running: Some(running),
            _node: Mutex::new(node),
            directory: Some(directory),
        }
    }

    /// Shuts down cleanly and returns the directory.
    pub fn stop(mut self) -> TempDir {
        self.directory.take().expect("a server has a directory")
    }

    /// An active account.
    pub fn account(&self) -> Account {
        self.new_account(true)
    }

    pub fn new_account(&self, activate: bool) -> Account {
        let new = NewAccount { handle: None, password_hash: None, curve: Curve::K256, activate };
        let id = self.host.create_account(new).wait().expect("created");
        self.row(id)
    }

    pub fn row(&self, id: AccountId) -> Account {
        self.host.state(|state| state.accounts[&id].clone())
    }

    pub fn change(&self, account: &Account, change: Change) -> Option<Position> {
        self.host.change(account.id, change).wait().expect("done");
        self.row(account.id).position()
    }

    pub fn get(&self, path: &str) -> Response {
        wire::request_once(self.address, "GET", path, &[], None)
    }

    pub fn query(&self, method: &str, query: &str) -> Response {
        self.get(&format!("/xrpc/{method}?{query}"))
    }

    /// Calls a procedure of `com.atproto.repo` as an account.
    pub fn write(&self, account: &Account, method: &str, input: &Value) -> Response {
        let path = format!("/xrpc/com.atproto.repo.{method}");
        let authorization = format!("Bearer {}", account.did);
        let headers = [("authorization", authorization.as_str()), ("content-type", "application/json")];
        wire::request_once(self.address, "POST", &path, &headers, Some(input.to_string().as_bytes()))
    }

    /// Creates a text record and returns the response.
    pub fn post(&self, account: &Account, rkey: &str, text: &str) -> Value {
        let record = json!({ "$type": COLLECTION, "text": text });
        let input = json!({ "repo": account.did.as_str(), "collection": COLLECTION, "rkey": rkey, "record": record });
        self.write(account, "createRecord", &input).ok()
    }
}

/// The collection of most records here.
pub const COLLECTION: &str = "com.example.note";

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(running) = self.running.take() {
            let _stopped = running.stop();
        }
    }
}
