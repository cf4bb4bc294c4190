//! Forwards a request to the node that leads its partition, and retries only when the request is idempotent or was
//! certainly not executed.

use super::Handle;
use crate::api::usage::Spent;
use crate::api::{ReadRequest, Unavailable};
use crate::data_dir::rotation::RotationStep;
use crate::network::{CallError, Encode, Network};
use crate::shard::{Proposal, Routes, ShardCore, SnapshotQuery};
use crate::threads::Reply;
use bytes::Bytes;
use highwater_base::{Incarnation, wire};
use highwater_cluster::Change;
use highwater_queue::format::{Version1, Version4, Version5, Version7};
use highwater_stream::tail::Position;
use highwater_stream::{ProducerKey, SnapshotHead};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// How long a request waits for a leader: longer than an election takes.
const LEADER_WAIT: Duration = Duration::from_secs(4);

/// How long a change in the control group waits for all nodes to apply it.
const PROPAGATION_WAIT: Duration = Duration::from_secs(1);

/// How long one attempt may take, apart from the wait that the request asks for.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);

/// The same for requests that read or write a whole snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// After its timeout, an attempt ends once no large frame has moved for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// It ends after this long in any case, because the frames may belong to other requests.
const TRANSFER_WAIT_MAX: Duration = Duration::from_secs(600);

/// A call to another node. Changing it, or a type of its response, needs a new peer protocol version.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Write(Proposal),
    Control(Proposal),
    Topology(Change),
    /// Responds once this control entry is applied.
    AwaitControl(u64),
    /// For a peer before version 4. Its response also leaves out the newer fields.
    QueueVersion1(u32, String, Version1<highwater_queue::Request>),
    /// What accounts have spent of their rate limits on the caller.
    Spent(Vec<(String, Spent)>),
    /// The bytes of these buckets in one group.
    StoredBytes(u32, Vec<String>),
    Head(String),
    List(u32, u64, usize),
    Read(ReadRequest, u64),
    Early(String, Incarnation, ProducerKey),
    Snapshot(SnapshotQuery),
    ReadPart(String, u64, Range<u64>),
    CommitParts(String, Option<Incarnation>, SnapshotHead, String, Vec<Incarnation>),
    DiscardParts(String, Option<Incarnation>),
    /// Pins a checkpoint until the call is cancelled.
    Export {
        partition: u32,
        backup: bool,
    },
    ReadExport {
        call: u64,
        name: String,
        offset: u64,
        length: u64,
    },
    Changes(u32, Option<Position>),
    /// Since version 3: scrubs a replica, and responds whether it is corrupt.
    Verify(u32),
    /// Since version 3: one step of a rotation of the cluster secret.
    Rotate(RotationStep),
    /// Since version 4.
    Queue(u32, String, highwater_queue::Request),
    /// Since version 4: the number of streams of these buckets in one group.
    StreamCount(u32, Vec<String>),
    /// Since version 6: for the PDS's front end on the leader.
    Pds(Chunk),
    /// Since version 6: what backups and restores need to know of the node's replica of the PDS.
    PdsSummary,
    /// Since version 7: as `Queue`, but the request and its response include the fields of queue format 4.
    QueueVersion4(u32, String, Version4<highwater_queue::Request>),
    /// Since version 7: the control group's commit index, confirmed by a majority.
    ControlIndex,
    /// Since version 7: a partition's position, once its leadership is confirmed.
    Position(u32),
    /// Since version 7: the node's off-site status, if it has the setting.
    OffsiteStatus,
    /// Since version 8: runs an off-site round. Responds whether it was complete, if the node uploads.
    OffsiteFlush,
    /// Since version 8: the reports of database copies in one group.
    Copies(u32, highwater_api::copies::Exchange),
    /// Since version 8: a query about a database, for the front end on the leader of its stream.
    Database(String, Chunk),
    /// Since version 8: as `Queue`, with the fields of queue format 5.
    QueueVersion5(u32, String, Version5<highwater_queue::Request>),
    /// Since version 9: as `Queue`, with the fields of queue format 7.
    QueueVersion7(u32, String, Version7<highwater_queue::Request>),
    /// Since version 9: reserves this much of the cluster's budget for large writes, until the call is cancelled.
    Reserve(u64),
    /// Since version 10: makes the cluster the owner of its off-site backup. Responds with the result.
    OffsiteTakeOver,
}

impl Encode for Request {
    fn encode_after(&self, header: &[u8]) -> Vec<u8> {
        wire::encode(header, self)
    }
}

/// A byte string in a response.
#[derive(Serialize, Deserialize)]
pub(crate) struct Chunk(#[serde(with = "highwater_base::wire::bytes")] pub Bytes);

/// The retry policy for an attempt that gets no response.
#[derive(Clone, Copy)]
pub(crate) struct Retry {
    pub idempotent: bool,
    pub timeout: Duration,
    /// Whether the attempt goes on after its timeout while large frames move between the nodes.
    pub awaits_transfers: bool,
}

impl Retry {
    pub const READ: Self = Self { idempotent: true, timeout: ATTEMPT_TIMEOUT, awaits_transfers: true };
    pub const WRITE: Self = Self { idempotent: false, timeout: ATTEMPT_TIMEOUT, awaits_transfers: true };
    pub const SNAPSHOT: Self = Self { idempotent: false, timeout: SNAPSHOT_TIMEOUT, awaits_transfers: true };
}

impl Handle {
    /// The network, if this handle forwards requests.
    pub(crate) fn forwarding(&self) -> Option<&Arc<Network>> {
        self.shared.network.get().filter(|_| self.forwards)
    }

    /// Runs `local` if this node leads the partition, and otherwise sends `request` to the node that does.
    pub(crate) async fn routed<R: DeserializeOwned, F: Future<Output = Result<R, Unavailable>>>(
        &self,
        partition: u32,
        retry: Retry,
        request: impl Fn() -> Request,
        local: impl Fn() -> F,
    ) -> Result<R, Unavailable> {
        let Some(network) = self.forwarding() else { return local().await };
        let remote = |node| network.call_once(node, request());
        // Boxed, so that a single node's requests do not carry its state.
        Box::pin(self.at_leader(partition, retry, remote, local)).await
    }

    pub(crate) async fn at_leader<R, C, F>(
        &self,
        partition: u32,
        retry: Retry,
        remote: impl Fn(u64) -> C,
        local: impl Fn() -> F,
    ) -> Result<R, Unavailable>
    where
        C: Future<Output = Result<Result<R, Unavailable>, CallError>>,
        F: Future<Output = Result<R, Unavailable>>,
    {
        let no_leader = Unavailable::NoLeader { group: partition };
        let mut waited = Duration::ZERO;
        let target = |routes: &Routes| {
            let last_primary = || routes.last_primaries.get(&partition).filter(|_| retry.idempotent);
            routes.leaders.get(&partition).or_else(last_primary).copied()
        };
        loop {
            let leader = target(&self.shared.routes.borrow());
            let attempt = match leader {
                Some(node) if node == self.identity().node_id => self.attempt(retry, pin!(local())).await.map(Ok),
                Some(node) => self.attempt(retry, pin!(remote(node))).await,
                None => Ok(Err(CallError::NotSent)),
            };
            match attempt {
                Err(_) | Ok(Err(CallError::Lost)) if !retry.idempotent => {
                    return Err(Unavailable::OutcomeUnknown { leadership_lost: true });
                }
                Err(_) => return Err(no_leader),
                Ok(Err(_) | Ok(Err(Unavailable::NoLeader { .. } | Unavailable::GroupRestarting))) => {}
                Ok(Ok(response)) => return response,
            }
            self.check_running()?;
            if waited >= LEADER_WAIT {
                return Err(no_leader);
            }
            let since = Instant::now();
            let mut routes = self.shared.routes.subscribe();
            let changed = routes.wait_for(|routes| target(routes) != leader);
            drop(timeout(Duration::from_millis(100), changed).await);
            waited += since.elapsed();
        }
    }

    /// Applies the timeout of `retry` to one attempt.
    async fn attempt<F: Future>(&self, retry: Retry, mut attempt: Pin<&mut F>) -> Result<F::Output, Elapsed> {
        let network = self.shared.network.get().filter(|_| retry.awaits_transfers);
        // Progress is first sampled shortly before the timeout, which keeps that off the path of ordinary requests.
        let mut wait = if network.is_some() { retry.timeout.saturating_sub(STALL_TIMEOUT) } else { retry.timeout };
        let mut waited = Duration::ZERO;
        let mut progress = None;
        loop {
            let elapsed = match timeout(wait, attempt.as_mut()).await {
                Ok(result) => return Ok(result),
                Err(elapsed) => elapsed,
            };
            waited += wait;
            let latest = network.map(|network| network.transport.bulk_progress());
            if latest == progress || waited >= retry.timeout + TRANSFER_WAIT_MAX {
                return Err(elapsed);
            }
            progress = latest;
            wait = STALL_TIMEOUT;
        }
    }

    /// Waits, two seconds at most, until every node that is up has applied what the control group has applied here. A
    /// new key then works on all of them, and a revoked one on none. `before` is an index that precedes the change.
    pub(crate) async fn propagate_control(&self, before: u64) {
        let Ok(applied) = self.query_core(control_applied).await else { return };
        let Some(network) = self.shared.network.get() else { return self.await_control(applied).await };
        let deadline = Instant::now() + PROPAGATION_WAIT;
        let routes = self.routes();
        let all = async {
            self.await_control(applied).await;
            let mut confirmed = 0;
            for node in routes.addresses.keys().filter(|node| routes.up.contains(node)) {
                let response = network.call::<()>(*node, &Request::AwaitControl(applied)).await;
                confirmed += usize::from(response.is_ok());
            }
            confirmed == routes.addresses.len()
        };
        let all_confirmed = timeout_at(deadline, all).await.unwrap_or(false);
        if !all_confirmed && self.query_core(|core| core.last_revocation()).await.is_ok_and(|index| index > before) {
            // A node that this one cannot reach hears of the revocation from the others, and withdraws its keys.
            sleep_until(deadline + PROPAGATION_WAIT).await;
        }
    }

    pub(crate) async fn await_control(&self, index: u64) {
        drop(self.shared.routes.subscribe().wait_for(|routes| routes.control_applied >= index).await);
    }
}

fn control_applied(core: &ShardCore<Reply>) -> u64 {
    core.control_status().applied
}

pub(crate) fn block_on<R: Send + 'static>(
    network: &Network,
    node: u64,
    call: impl Future<Output = Result<Result<R, Unavailable>, CallError>> + Send + 'static,
) -> io::Result<R> {
    let (sender, receiver) = std::sync::mpsc::channel();
    network.runtime.spawn(async move { drop(sender.send(call.await)) });
    match receiver.recv_timeout(SNAPSHOT_TIMEOUT) {
        Ok(Ok(response)) => response.map_err(|why| {
            let is_damage = matches!(why, Unavailable::StoredBytesDamaged(_));
            let kind = if is_damage { io::ErrorKind::InvalidData } else { io::ErrorKind::Other };
            io::Error::new(kind, format!("node {node}: {why}"))
        }),
        Ok(Err(_)) | Err(_) => Err(io::Error::other(format!("node {node} is unreachable"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::pds::{Identity, Summary};
    use highwater_base::Millis;
    use highwater_cluster::spool::{Decision, Elected};
    use highwater_cluster::{ReplicaId, SpoolChange};

    #[test]
    fn reserve_call_keeps_its_bytes() {
        // The request, and then both responses.
        let golden = include_bytes!("../../golden/reserve-9.bin");
        let responses = (Ok::<(), Unavailable>(()), Err::<(), _>(Unavailable::IngressBodyBytesLimit));
        assert_eq!(wire::encode(&wire::encode(&[], &Request::Reserve(300)), &responses), golden);
        let (request, rest) = wire::decode_prefix(golden).expect("a request");
        assert!(matches!(request, Request::Reserve(300)));
        assert_eq!(wire::decode(rest), Ok(responses));
    }

    #[test]
    fn corrected_election_keeps_its_bytes() {
        let golden = include_bytes!("../../golden/corrected-election-9.bin");
        let (primary, at) = (ReplicaId(3), Millis(300));
        let elected = Elected { epoch: 2, primary, process: 4, lsn: 5, at, possible_loss: true, hold_ms: 6 };
        let change = Change::Spool(SpoolChange::Decide(1, 9, Decision::Elect(elected, Vec::new())));
        assert_eq!(wire::encode(&[], &Request::Topology(change.clone())), golden);
        assert!(matches!(wire::decode(golden), Ok(Request::Topology(decoded)) if decoded == change));
    }

    #[test]
    fn pds_summary_call_keeps_its_bytes() {
        // The request, and then the response.
        let golden = include_bytes!("../../golden/pds-summary-6.bin");
        let identity = Some(Identity { zone: "z".to_owned(), key: Some(3) });
        let summary = Some(Summary { identity, applied: 300, seq: 5 });
        let request = wire::encode(&[], &Request::PdsSummary);
        assert_eq!(wire::encode(&request, &Ok::<_, Unavailable>(&summary)), golden);
        let (request, response) = wire::decode_prefix(golden).expect("a request");
        assert!(matches!(request, Request::PdsSummary));
        let response: Result<Option<Summary>, Unavailable> = wire::decode(response).expect("a response");
        assert_eq!(response.expect("a success"), summary);
    }
}
