//! The thread that drives the uploader on a running node.

use super::bucket::Bucket;
use super::live::Live;
use super::source::Source as _;
use super::uploader::{Options, POLL_MS, Uploader};
use crate::api::offsite::OffsiteStatus;
use crate::data_dir::cluster_file::ClusterFile;
use crate::handle::Handle;
use highwater_base::NodeId;
use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

/// The limit on one call to the bucket: above the S3 client's own for a full pack.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a shutdown waits for the last round.
const LAST_ROUND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the uploading node may be unknown before that is reported.
const ELECTION_MS_MAX: u64 = 15_000;

/// The off-site backup of a running node.
pub struct Service {
    stop: Sender<()>,
    /// Receives whether the last round left nothing behind.
    stopped: Receiver<bool>,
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
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let mut live = Live { handle, runtime };
        let now = live.monotonic();
        let mut uploader = Uploader::new(bucket.with_timeout(CALL_TIMEOUT), cluster, options, now);
        live.report(uploader.status(now));
        let (stop, stop_requests) = mpsc::channel();
        let (done, stopped) = mpsc::channel();
        std::thread::Builder::new().name("offsite".to_owned()).spawn(move || {
            loop {
                let pause_ms = uploader.step(&mut live).unwrap_or_else(|| follow_leader(&mut uploader, &mut live));
                if stop_requests.recv_timeout(Duration::from_millis(pause_ms)) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
            }
            uploader.hurry();
            uploader.step(&mut live);
            // In a cluster, the next leader continues.
            let is_done = live.handle.is_member() || uploader.status(live.monotonic()).lag_ms == 0;
            drop(live);
            done.send(is_done).unwrap_or_default();
        })?;
        Ok(Self { stop, stopped })
    }

    /// Runs a last round, and blocks for ten seconds at most.
    pub fn stop(self) {
        drop(self.stop);
        if self.stopped.recv_timeout(LAST_ROUND_TIMEOUT) != Ok(true) {
            tracing::warn!(
                event = "offsite_unfinished",
                "the last writes are not in the off-site backup; the next start uploads them"
            );
        }
    }
}

impl Handle {
    /// See [`OffsiteStatus::lag_ms_max`]. `None` without an off-site backup.
    #[must_use]
    pub fn offsite_lag_ms_max(&self) -> Option<u64> {
        let status = self.shared.backups.offsite.status(self.shared.clock.monotonic())?;
        Some(status.lag_ms_max(self.wall()))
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
