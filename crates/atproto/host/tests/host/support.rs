//! Test fixtures: a PDS on a simulated disk, whose writer runs only when a test drives it, and firehose assertions.
#![allow(dead_code)]

use bytes::Bytes;
use highwater_base::random::SplitMix;
use highwater_base::{Clock, Millis};
use highwater_disk::{Disk, SimDisk, SystemClock, SystemRandom};
use highwater_host::{
    Action, Boot, Delivery, Dependencies, Host, NewAccount, OpenError, Options, Pending, RecordWrite, Running,
    Subscription, Worker, WriteBatch, WriteRefused, Written,
};
use highwater_node::{Config, Node};
use highwater_pds::AccountId;
use highwater_repo::data::{Decoder, Map, Value, encode};
use highwater_repo::key::Curve;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A manually advanced clock.
#[derive(Debug)]
pub struct ManualClock(pub AtomicU64);

impl ManualClock {
    pub fn new() -> Arc<Self> {
        Arc::new(Self(AtomicU64::new(1_796_000_000_000)))
    }

    pub fn advance(&self, ms: u64) {
        self.0.fetch_add(ms, Ordering::Relaxed);
    }
}

impl Clock for ManualClock {
    fn wall(&self) -> Millis {
        Millis(self.0.load(Ordering::Relaxed))
    }

    fn monotonic(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

pub const DATA: &str = "/data/pds";

pub fn options() -> Options {
    let mut options = Options::new(DATA, "pds.example");
    options.log.segment_bytes = 256 << 10;
    options.log.log_bytes_max = 16 << 20;
    options.store.file_bytes_max = 128 << 10;
    options
}

pub type Open = fn(&SimDisk, &Arc<ManualClock>, Options) -> Server;

/// A PDS with its disk, clock and writer.
pub struct Server {
    pub disk: SimDisk,
    pub clock: Arc<ManualClock>,
    pub host: Host,
    pub worker: Writer<Worker>,
    pub boot: Boot,
}

/// The PDS's writer, with or without threads, and its node. Dropping it kills the process.
pub struct Writer<W> {
    process: Process,
    inner: W,
}

/// The node, unless the PDS is standalone or the test keeps the node, and the disk if it is simulated.
#[derive(Default)]
struct Process {
    node: Option<Node>,
    disk: Option<SimDisk>,
}

impl Process {
    fn shut_down(mut self) -> Result<(), String> {
        self.node.take().map_or(Ok(()), Node::shutdown).map_err(|error| error.to_string())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let (Some(node), Some(disk)) = (self.node.take(), &self.disk) {
            // First, so that the node cannot record a clean shutdown.
            disk.stop_at(disk.operations());
            drop(node);
            disk.crash_process();
        }
    }
}

impl From<Worker> for Writer<Worker> {
    fn from(inner: Worker) -> Self {
        Self { process: Process::default(), inner }
    }
}

impl Writer<Worker> {
    pub fn run_once(&mut self) -> bool {
        self.inner.run_once()
    }

    pub fn spawn(self) -> std::io::Result<Writer<Running>> {
        Ok(Writer { inner: self.inner.spawn()?, process: self.process })
    }

    pub fn stop(self) -> Result<(), String> {
        self.inner.stop()?;
        self.process.shut_down()
    }
}

impl Writer<Running> {
    pub fn stop(self) -> Result<(), String> {
        self.inner.stop()?;
        self.process.shut_down()
    }
}

/// Starts a PDS as the server does: on a node whose data directory holds the PDS directory.
pub fn start(options: Options, dependencies: Dependencies) -> Result<(Host, Writer<Worker>, Boot), OpenError> {
    let node = node_for(&options, Arc::clone(&dependencies.disk));
    let (host, inner, boot) = Host::join(&node.handle().pds(), options, dependencies)?.expect("a single node leads");
    Ok((host, Writer { process: Process { node: Some(node), disk: None }, inner }, boot))
}

pub fn dependencies(disk: &SimDisk, clock: &Arc<ManualClock>, seed: u64) -> Dependencies {
    Dependencies {
        disk: Arc::new(disk.clone()),
        clock: clock.clone(),
        random: Box::new(SplitMix::new(seed)),
        sealer: None,
    }
}

pub fn try_open(disk: &SimDisk, clock: &Arc<ManualClock>, options: Options, seed: u64) -> Result<Server, OpenError> {
    try_open_with(disk, clock, options, dependencies(disk, clock, seed))
}

pub fn try_open_with(
    disk: &SimDisk,
    clock: &Arc<ManualClock>,
    options: Options,
    dependencies: Dependencies,
) -> Result<Server, OpenError> {
    let (host, mut worker, boot) = start(options, dependencies)?;
    worker.process.disk = Some(disk.clone());
    Ok(Server { disk: disk.clone(), clock: Arc::clone(clock), host, worker, boot })
}

/// Uses `Host::open`, whose node has no threads. For tests of its own WAL, and for those that count disk operations or
/// free bytes, which a node's threads would change at any moment.
pub fn try_open_standalone(
    disk: &SimDisk,
    clock: &Arc<ManualClock>,
    options: Options,
    seed: u64,
) -> Result<Server, OpenError> {
    let (host, worker, boot) = Host::open(options, dependencies(disk, clock, seed))?;
    Ok(Server { disk: disk.clone(), clock: Arc::clone(clock), host, worker: worker.into(), boot })
}

fn node_for(options: &Options, disk: Arc<dyn Disk>) -> Node {
    let config = Config {
        groups: 1,
        wal_segment_bytes: options.log.segment_bytes,
        wal_bytes_max: options.log.log_bytes_max,
        checkpoint_bytes: options.checkpoint_bytes,
        store: options.store.clone(),
        ..Config::new(options.directory.parent().expect("a data directory"))
    };
    Node::open(config, disk, Arc::new(SystemClock::new()), Box::new(SystemRandom)).expect("the node opens")
}

/// Opens a storage node, whose WAL the PDS shares with streams, as in a real server.
pub fn open_node(disk: &SimDisk) -> Node {
    node_for(&options(), Arc::new(disk.clone()))
}

/// Opens the PDS on a node from `open_node`.
pub fn join(node: &Node, disk: &SimDisk, clock: &Arc<ManualClock>) -> Result<Option<(Host, Worker, Boot)>, OpenError> {
    let dependencies = Dependencies {
        disk: Arc::new(disk.clone()),
        clock: clock.clone(),
        random: Box::new(SystemRandom),
        sealer: None,
    };
    Host::join(&node.handle().pds(), options(), dependencies)
}

pub fn new_account() -> NewAccount {
    NewAccount { handle: None, password_hash: None, curve: Curve::K256, activate: true }
}

/// Encodes a record that holds `text`.
pub fn record(text: &str) -> Bytes {
    let mut map = Map::new();
    map.insert("$type", Value::Text("app.example.note".into()));
    map.insert("text", Value::Text(text.into()));
    encode(&Value::Map(map)).into()
}

pub fn put(rkey: &str, text: &str) -> RecordWrite {
    write_of(Action::Put, rkey, Some(record(text)))
}

pub fn write_of(action: Action, rkey: &str, record: Option<Bytes>) -> RecordWrite {
    let collection = "app.example.note".to_owned();
    RecordWrite { action, collection, rkey: Some(rkey.into()), record, swap_record: None }
}

pub fn batch(writes: Vec<RecordWrite>) -> WriteBatch {
    WriteBatch { writes, swap_commit: None }
}

impl Server {
    pub fn new(seed: u64) -> Self {
        Self::with(&SimDisk::new(seed), &ManualClock::new(), options())
    }

    pub fn with(disk: &SimDisk, clock: &Arc<ManualClock>, options: Options) -> Self {
        let seed = disk.operations() + clock.wall().0;
        try_open(disk, clock, options, seed).expect("it opens")
    }

    /// See [`try_open_standalone`].
    pub fn standalone(seed: u64) -> Self {
        Self::standalone_with(&SimDisk::new(seed), &ManualClock::new(), options())
    }

    pub fn standalone_with(disk: &SimDisk, clock: &Arc<ManualClock>, options: Options) -> Self {
        let seed = disk.operations() + clock.wall().0;
        try_open_standalone(disk, clock, options, seed).expect("it opens")
    }

    /// The function that starts it again.
    fn opener(&self) -> Open {
        if self.worker.process.node.is_some() { Self::with } else { Self::standalone_with }
    }

    /// Drives the writer until the result is available.
    pub fn settle<T>(&mut self, mut pending: Pending<T>) -> T {
        for _ in 0..1_000 {
            if let Some(outcome) = pending.try_take() {
                return outcome;
            }
            self.worker.run_once();
        }
        panic!("no response arrived");
    }

    pub fn account(&mut self) -> AccountId {
        let pending = self.host.create_account(new_account());
        self.settle(pending).expect("an account")
    }

    pub fn try_write(&mut self, account: AccountId, writes: Vec<RecordWrite>) -> Result<Written, WriteRefused> {
        let pending = self.host.write(account, batch(writes));
        self.settle(pending)
    }

    pub fn write(&mut self, account: AccountId, writes: Vec<RecordWrite>) -> Written {
        self.try_write(account, writes).expect("written")
    }

    pub fn put(&mut self, account: AccountId, rkey: &str, text: &str) -> Written {
        self.write(account, vec![put(rkey, text)])
    }

    /// Shuts down cleanly and starts again.
    pub fn restart(self) -> Self {
        let open = self.opener();
        let Self { disk, clock, worker, host, .. } = self;
        let options = host.options().clone();
        worker.stop().expect("stopped");
        open(&disk, &clock, options)
    }

    /// Loses power and starts again.
    pub fn crash(self) -> Self {
        let open = self.opener();
        let Self { disk, clock, host, worker, .. } = self;
        let options = host.options().clone();
        drop((worker, host));
        disk.power_loss();
        open(&disk, &clock, options)
    }

    /// Returns all retained firehose frames.
    pub fn frames(&self) -> Vec<Bytes> {
        drain(&mut self.host.subscribe(Some(0)).expect("subscribed"))
    }

    pub fn text(&self, account: AccountId, rkey: &str) -> Option<Bytes> {
        let found = self.host.record(account, &format!("app.example.note/{rkey}")).expect("read");
        found.map(|(_, record)| record)
    }
}

/// Takes all frames available now.
pub fn drain(subscription: &mut Subscription) -> Vec<Bytes> {
    let mut all = Vec::new();
    while let Some(delivery) = subscription.take() {
        match delivery {
            Delivery::Frames(frames) => all.extend(frames),
            other => panic!("{other:?} after {} frames", all.len()),
        }
    }
    all
}

pub fn exists(disk: &SimDisk, path: &std::path::Path) -> bool {
    disk.exists(path).expect("looked")
}

/// A decoded firehose message.
#[derive(Debug, Clone)]
pub struct Message {
    pub kind: String,
    pub body: Map,
}

impl Message {
    pub fn of(frame: &Bytes) -> Self {
        let mut input = Decoder::new(frame.clone());
        let (Ok(Value::Map(header)), Ok(Value::Map(body))) = (input.value(), input.value()) else {
            panic!("a message is two maps");
        };
        input.finish().expect("and nothing else");
        let kind = match header.get("t") {
            Some(Value::Text(kind)) => kind.clone(),
            other => panic!("{other:?}"),
        };
        Self { kind, body }
    }

    pub fn seq(&self) -> u64 {
        match self.body.get("seq") {
            Some(Value::Integer(seq)) => *seq as u64,
            other => panic!("{other:?}"),
        }
    }

    pub fn text(&self, name: &str) -> Option<String> {
        match self.body.get(name) {
            Some(Value::Text(text)) => Some(text.clone()),
            _ => None,
        }
    }

    /// The account's DID.
    pub fn did(&self) -> String {
        self.text("did").or_else(|| self.text("repo")).expect("an account")
    }
}

/// Returns the sequence numbers, and asserts that they increase.
pub fn seqs(frames: &[Bytes]) -> Vec<u64> {
    let seqs: Vec<u64> = frames.iter().map(|frame| Message::of(frame).seq()).collect();
    assert!(seqs.is_sorted_by(|one, next| one < next), "{seqs:?}");
    seqs
}

/// Asserts that each `#commit` names the previous revision in `since`, and that revisions increase.
pub fn check_chains(frames: &[Bytes]) {
    let mut newest = std::collections::BTreeMap::new();
    for message in frames.iter().map(Message::of) {
        let Some(rev) = message.text("rev") else { continue };
        let before = newest.insert(message.did(), rev.clone());
        assert!(before.as_ref() < Some(&rev), "{before:?}, then {rev}");
        // The predecessor of the first retained commit is unknown.
        if message.kind == "#commit" && before.is_some() {
            assert_eq!(message.text("since"), before, "frame {}", message.seq());
        }
    }
}
