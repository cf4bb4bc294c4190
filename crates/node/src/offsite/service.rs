//! The thread that drives the uploader on a running node.

use super::bucket::Bucket;
use super::live::Live;
use super::source::Source as _;
use super::takeover::{Progress, Takeover};
use super::uploader::{Options, POLL_MS, Uploader};
use crate::api::Unavailable;
use crate::api::offsite::OffsiteStatus;
use crate::data_dir::cluster_file::ClusterFile;
use crate::handle::Handle;
use crate::handle::cluster::ClusterError;
use crate::handle::forward::{Request, Retry};
use crate::threads::backups::OffsiteRequest;
use highwater_base::NodeId;
use highwater_cluster::version::V10;
use highwater_cluster::{PartitionId, Rejection};
use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How long a call to a directory may make no progress.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a shutdown waits for the running round and the last one. The systemd unit allows 45 s.
const LAST_ROUND_TIMEOUT: Duration = Duration::from_secs(40);
/// How much of that it spends on recording the stop, which is two small requests.
const STOP_MARKER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it waits for leaders. Without a majority there will be none.
const LAST_ELECTION_MS: u64 = 3_000;
/// How long a member that stops goes on serving the last rounds of others that stop with it.
const LINGER: Duration = Duration::from_millis(300);
/// How long the uploading node may be unknown before that is reported.
const ELECTION_MS_MAX: u64 = 15_000;
/// The time between two attempts of a takeover.
const TAKEOVER_PAUSE: Duration = Duration::from_millis(250);
/// A takeover can be repeated. Its first restore point may need an upload of everything.
const TAKEOVER_RETRY: Retry = Retry { idempotent: true, timeout: Duration::from_secs(86_400), awaits_transfers: false };

/// The off-site backup of a running node.
pub struct Service {
    stop: StopOnDrop,
    /// Receives whether the last round left nothing behind, and disconnects when the thread ends.
    stopped: Receiver<bool>,
}

struct StopOnDrop(Sender<OffsiteRequest>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        drop(self.0.send(OffsiteRequest::Stop));
    }
}

impl Service {
    /// Starts backing up, whenever this node leads the control group.
    /// # Errors
    /// The thread cannot be started.
    pub fn start(handle: Handle, bucket: &Bucket, options: Options) -> io::Result<Self> {
        let identity = handle.identity();
        let cluster_id = identity.cluster_id.clone();
        let cluster =
            ClusterFile { cluster_id, node: NodeId(identity.node_id), groups: handle.groups(), bootstrapped: true };
        let mut live = Live::new(handle)?;
        let now = live.monotonic();
        let mut uploader = Uploader::new(bucket.for_service(CALL_TIMEOUT), cluster, options, now);
        live.report(uploader.status(now));
        let (stop, requests) = mpsc::channel();
        live.handle.shared.backups.offsite_requests.get_or_init(|| stop.clone());
        let stop = StopOnDrop(stop);
        let (done, stopped) = mpsc::channel();
        std::thread::Builder::new().name("offsite".to_owned()).spawn(move || {
            loop {
                let pause_ms = uploader.step(&mut live).unwrap_or_else(|| follow_leader(&mut uploader, &mut live));
                match requests.recv_timeout(Duration::from_millis(pause_ms)) {
                    Ok(OffsiteRequest::Flush(reply)) => _ = flush_for([reply], &mut uploader, &mut live),
                    Ok(OffsiteRequest::TakeOver(reply)) => take_over_for(reply, &mut uploader, &mut live),
                    Ok(OffsiteRequest::Stop) | Err(RecvTimeoutError::Disconnected) => break,
                    Err(RecvTimeoutError::Timeout) => {}
                }
            }
            let is_done = finish(&mut uploader, &mut live, &requests);
            let record_stop = uploader.stop_recorder(&live);
            drop(live);
            done.send(is_done).unwrap_or_default();
            if let Some(record_stop) = record_stop {
                record_stop();
            }
        })?;
        Ok(Self { stop, stopped })
    }

    /// Runs a last round, and blocks for forty seconds at most.
    pub fn stop(self) {
        drop(self.stop);
        let began = Instant::now();
        if self.stopped.recv_timeout(LAST_ROUND_TIMEOUT) != Ok(true) {
            tracing::warn!(
                event = "offsite_unfinished",
                "the last writes may not be in the off-site backup; the other nodes or the next start upload them"
            );
        }
        let remaining = LAST_ROUND_TIMEOUT.saturating_sub(began.elapsed());
        self.stopped.recv_timeout(remaining.min(STOP_MARKER_TIMEOUT)).unwrap_or_default();
    }
}

impl Handle {
    /// See [`Uploader::take_over`]. Any node takes the call, and repeating it changes nothing.
    /// # Errors
    /// `Conflict` if there is no off-site backup, or its rounds keep failing. `Unavailable` if no node uploads.
    pub async fn take_over_offsite(&self) -> Result<(), ClusterError> {
        if crate::data_dir::rehearsal::is_on() {
            let why =
                "this server is a rehearsal, and backs nothing up; to replace the owner, restore without `--rehearsal`";
            return Err(Rejection::Conflict(why.to_owned()).into());
        }
        if !self.routes().topology.supports(V10) {
            return Err(Rejection::Conflict("a takeover needs every node to be upgraded".to_owned()).into());
        }
        let control = self.number_of(PartitionId::Control);
        let mut leaderless_since = None;
        loop {
            let request = || Request::OffsiteTakeOver;
            let response = self.routed(control, TAKEOVER_RETRY, request, || self.take_over_offsite_here()).await;
            let now = self.shared.clock.monotonic();
            let is_election = matches!(response, Err(Unavailable::NoLeader { .. }));
            if !is_election || now >= *leaderless_since.get_or_insert(now) + ELECTION_MS_MAX {
                return Ok(response?.map_err(Rejection::Conflict)?);
            }
            self.check_running()?;
            tokio::time::sleep(TAKEOVER_PAUSE).await;
        }
    }

    /// Runs a takeover on this node. `NoLeader` makes the caller repeat it on the node that uploads by then.
    pub(crate) async fn take_over_offsite_here(&self) -> Result<Result<(), String>, Unavailable> {
        let group = self.number_of(PartitionId::Control);
        self.shared.backups.take_over_offsite().await.ok_or(Unavailable::NoLeader { group })
    }

    /// See [`OffsiteStatus::lag_ms_max`]. `None` without an off-site backup.
    #[must_use]
    pub fn offsite_lag_ms_max(&self) -> Option<u64> {
        let status = self.shared.backups.offsite.status(self.shared.clock.monotonic())?;
        Some(status.lag_ms_max(self.wall()))
    }
}

fn take_over_for(reply: oneshot::Sender<Result<(), String>>, uploader: &mut Uploader, live: &mut Live) {
    let mut takeover = Takeover::default();
    let result = loop {
        match takeover.step(uploader, live) {
            Progress::Done => break Ok(()),
            Progress::Failed(why) => break Err(why),
            Progress::Deposed => return,
            Progress::Pending => std::thread::sleep(TAKEOVER_PAUSE),
        }
    };
    drop(reply.send(result));
}

fn waiting(requests: &Receiver<OffsiteRequest>) -> impl Iterator<Item = oneshot::Sender<bool>> {
    requests.try_iter().filter_map(|request| match request {
        OffsiteRequest::Flush(reply) => Some(reply),
        OffsiteRequest::TakeOver(_) | OffsiteRequest::Stop => None,
    })
}

/// One round serves all who asked before it began.
fn flush_for(
    replies: impl IntoIterator<Item = oneshot::Sender<bool>>,
    uploader: &mut Uploader,
    live: &mut Live,
) -> Option<bool> {
    let replies = Vec::from_iter(replies);
    let is_complete = uploader.flush(live)?;
    for reply in replies {
        reply.send(is_complete).unwrap_or_default();
    }
    Some(is_complete)
}

/// Returns whether the bucket has every write so far. All members may be stopping, so each one waits for that, and
/// thereby keeps the majority that a round needs.
fn finish(uploader: &mut Uploader, live: &mut Live, requests: &Receiver<OffsiteRequest>) -> bool {
    if !live.handle.is_member() {
        return uploader.flush(live) == Some(true);
    }
    let deadline = live.monotonic() + LAST_ELECTION_MS;
    loop {
        let flushed = if live.term().is_some() {
            flush_for(waiting(requests), uploader, live)
        } else {
            live.flush_on_leader().ok()
        };
        while let Ok(OffsiteRequest::Flush(reply)) = requests.recv_timeout(LINGER) {
            flush_for(waiting(requests).chain([reply]), uploader, live);
        }
        if flushed.is_some() || live.monotonic() >= deadline {
            return flushed == Some(true);
        }
    }
}

/// Shows the status of the node that uploads. Returns the time until the next look.
fn follow_leader(uploader: &mut Uploader, live: &mut Live) -> u64 {
    let reported = live.leader_status();
    let now = live.monotonic();
    let own = uploader.status(now);
    let why = match reported {
        Ok(Some(status)) if status.url == own.url => {
            uploader.follow(status.lag_ms, now);
            // Each node counts its own requests, so that the metrics add up.
            let OffsiteStatus { uploads, uploaded_bytes, requests, rounds_failed, .. } = own;
            live.report(OffsiteStatus { uploads, uploaded_bytes, requests, rounds_failed, ..status });
            return POLL_MS;
        }
        Ok(_) => "the control group's leader has another offsite setting, or none; set it on every node".to_owned(),
        Err(why) => format!("no node is known to upload: {why}"),
    };
    let error = (own.lag_ms > own.interval_ms + ELECTION_MS_MAX).then_some(why);
    live.report(OffsiteStatus { error, ..own });
    POLL_MS
}
