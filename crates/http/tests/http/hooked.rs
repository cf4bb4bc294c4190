//! A node with a hook before each call, which records the call or fails it. A healthy single node has no way to
//! produce failures such as a lost leader.

use crate::test_node::TestNode;
use crate::wire::Backend;
use bytes::Bytes;
use highwater_base::{Incarnation, Millis, Offset};
use highwater_control::View;
use highwater_http::Service;
use highwater_node::read_budget::ClientId;
use highwater_node::{
    Admission, ControlAnswer, Durability, Identity, PartsCommit, ReadAnswer, ReadRequest, Status, Unavailable,
    WriteAnswer,
};
use highwater_stream::{Head, Operation, Outcome, ProducerKey, SnapshotHead, SnapshotScope, StreamRejection};
use std::collections::BTreeMap;
use std::ops::{Deref, Range};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;

/// A node method that a request can reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Route,
    Early,
    Admit,
    Write,
    Head,
    Read,
    Publish,
    Commit,
    Discard,
    Snapshot,
    Part,
}

#[derive(Clone)]
pub struct Hooked {
    node: TestNode,
    hooks: Arc<Mutex<Hooks>>,
}

#[derive(Default)]
struct Hooks {
    seen: Vec<Stage>,
    faults: BTreeMap<Stage, Unavailable>,
    rejection: Option<StreamRejection>,
    edit_status: Option<fn(&mut Status)>,
    unknown_keys: Option<watch::Sender<Option<Arc<View>>>>,
}

impl Hooked {
    pub fn new() -> Self {
        Self::around(TestNode::new())
    }

    pub fn around(node: TestNode) -> Self {
        Self { node, hooks: Arc::default() }
    }

    /// Fails every later call of this stage, and the reads that are waiting.
    pub fn fail(&self, stage: Stage, unavailable: Unavailable) {
        self.hooks().faults.insert(stage, unavailable);
    }

    pub fn heal(&self) {
        self.hooks().faults.clear();
    }

    /// Rejects the next write or commit, as a limit does that takes gigabytes or thousands of writes to reach.
    pub fn reject_next(&self, rejection: StreamRejection) {
        self.hooks().rejection = Some(rejection);
    }

    pub fn edit_status(&self, edit: fn(&mut Status)) {
        self.hooks().edit_status = Some(edit);
    }

    /// Servers that start later do not get the keys and accounts, as when the control group is unavailable.
    pub fn withhold_keys(&self) {
        self.hooks().unknown_keys = Some(watch::Sender::new(None));
    }

    /// The stages that requests reached since the last call.
    pub fn seen(&self) -> Vec<Stage> {
        std::mem::take(&mut self.hooks().seen)
    }

    fn hooks(&self) -> MutexGuard<'_, Hooks> {
        self.hooks.lock().expect("no test panics inside")
    }

    fn enter(&self, stage: Stage) -> Result<(), Unavailable> {
        self.hooks().seen.push(stage);
        self.fault(stage)
    }

    fn fault(&self, stage: Stage) -> Result<(), Unavailable> {
        self.hooks().faults.get(&stage).cloned().map_or(Ok(()), Err)
    }

    fn take_rejection(&self) -> Option<StreamRejection> {
        self.hooks().rejection.take()
    }
}

impl Deref for Hooked {
    type Target = TestNode;

    fn deref(&self) -> &TestNode {
        &self.node
    }
}

impl Backend for Hooked {
    type Service = Self;

    fn service(&self) -> Self {
        self.clone()
    }
}

type Served<T> = Result<Result<T, StreamRejection>, Unavailable>;

impl Service for Hooked {
    type Admission = Admission;

    const READS_HOLD_ROOM: bool = true;

    fn status(&self) -> Status {
        let mut status = self.handle.status();
        if let Some(edit) = self.hooks().edit_status {
            edit(&mut status);
        }
        status
    }

    fn control_view(&self) -> watch::Receiver<Option<Arc<View>>> {
        self.hooks().unknown_keys.as_ref().map_or_else(|| self.handle.control_view(), watch::Sender::subscribe)
    }

    async fn write(
        &self,
        path: String,
        operation: Operation,
        admission: Admission,
    ) -> Result<WriteAnswer, Unavailable> {
        self.enter(Stage::Write)?;
        match self.take_rejection() {
            Some(rejection) => Ok(WriteAnswer { result: Err(rejection), durability: Durability { synced: 1, of: 1 } }),
            None => self.handle.write_admitted(path, operation, admission).await,
        }
    }

    async fn commit_parts(&self, commit: PartsCommit) -> Served<WriteAnswer> {
        self.enter(Stage::Commit)?;
        match self.take_rejection() {
            Some(rejection) => Ok(Err(rejection)),
            None => self.handle.commit_parts(commit).await,
        }
    }

    fn identity(&self) -> &Identity {
        self.handle.identity()
    }

    fn ready(&self) -> bool {
        self.handle.ready()
    }

    fn wall(&self) -> Millis {
        self.handle.wall()
    }

    fn draw(&self) -> u64 {
        self.handle.draw()
    }

    async fn control(&self, operation: highwater_control::Operation) -> Result<ControlAnswer, Unavailable> {
        self.handle.control(operation).await
    }

    fn stored_bytes(&self, buckets: &[String]) -> u64 {
        self.handle.stored_bytes(buckets)
    }

    fn issue_incarnation(&self) -> Incarnation {
        self.handle.issue_incarnation()
    }

    fn route(&self, path: &str) -> Result<(), Unavailable> {
        self.enter(Stage::Route)?;
        self.handle.route(path)
    }

    fn admit(&self, bytes: u64) -> Result<Admission, Unavailable> {
        self.enter(Stage::Admit)?;
        self.handle.admit(bytes)
    }

    async fn early(
        &self,
        path: &str,
        incarnation: Incarnation,
        key: &ProducerKey,
    ) -> Result<Option<WriteAnswer>, Unavailable> {
        self.enter(Stage::Early)?;
        self.handle.early(path, incarnation, key).await
    }

    async fn check_publish(&self, path: &str, id: Option<Incarnation>, named: SnapshotHead) -> Served<Option<Outcome>> {
        self.enter(Stage::Publish)?;
        self.handle.check_publish(path, id, named).await
    }

    async fn discard_parts(&self, path: String, id: Option<Incarnation>) -> Result<WriteAnswer, Unavailable> {
        self.enter(Stage::Discard)?;
        self.handle.discard_parts(path, id).await
    }

    async fn snapshot(&self, path: &str, id: Option<Incarnation>, offset: Offset) -> Served<SnapshotScope> {
        self.enter(Stage::Snapshot)?;
        self.handle.snapshot(path, id, offset).await
    }

    async fn read_part(&self, path: &str, object: u64, range: Range<u64>) -> Result<Option<Bytes>, Unavailable> {
        self.enter(Stage::Part)?;
        self.handle.read_part(path, object, range).await
    }

    async fn head(&self, path: &str) -> Served<Head> {
        self.enter(Stage::Head)?;
        self.handle.head(path).await
    }

    async fn read(&self, request: ReadRequest) -> Served<ReadAnswer> {
        self.enter(Stage::Read)?;
        let answer = self.handle.read(request).await;
        self.fault(Stage::Read).and(answer)
    }

    async fn read_begun(&self, request: ReadRequest, bytes: u64, client: ClientId) -> Served<ReadAnswer> {
        self.enter(Stage::Read)?;
        let answer = self.handle.read_begun(request, bytes, client).await;
        self.fault(Stage::Read).and(answer)
    }
}
