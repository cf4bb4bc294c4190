//! Runs the production PDS on each simulated node.
//!
//! Its blocking code runs on *fibers*: threads that the simulator resumes one at a time. A node starts a new *session*,
//! with its own `Host` (the PDS runtime) and writer, whenever it becomes the PDS leader.

use super::fiber::{Fiber, Killed, Wait, suspend};
use super::pds_process::{BorrowedNode, PdsEvent, PdsServer, Session, Thread};
use super::process::Local;
use super::world::{CONTROL_GROUP, Cluster, EPOCH};
use crate::trace::Trace;
use highwater_base::random::SplitMix;
use highwater_base::{Clock, Millis, Random as _};
use highwater_cluster::Change;
use highwater_disk::SimDisk;
use highwater_host::{Dependencies, Host, Options, Worker, witness};
use highwater_node::pds::Link;
use highwater_node::shard::{Answer, Input, Proposal};
use std::future::Future as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Poll, Waker};

/// How often a node's role is checked.
const POLL_MS: u64 = 100;
/// The pause after a node has failed to serve.
const RETRY_MS: u64 = 5_000;
/// How often a follower writes its witness files (high-water marks kept outside the PDS directory).
const WITNESS_MS: u64 = 10_000;
/// How long a change of the topology waits for its response.
const TIMEOUT_MS: u64 = 3_000;

/// Follows the node's leadership, as the server's supervisor does.
struct Supervisor {
    node: Arc<BorrowedNode>,
    link: Link,
    options: Options,
    disk: SimDisk,
    random: SplitMix,
    events: mpsc::Sender<PdsEvent>,
}

impl Supervisor {
    fn is_stopping(&self) -> bool {
        self.node.is_stopping.load(Ordering::Relaxed)
    }

    fn run(mut self) -> Result<(), Killed> {
        self.link.set_hosting(true);
        let mut witnessed_ms = self.node.monotonic();
        while !self.is_stopping() {
            if self.node.monotonic() >= witnessed_ms + WITNESS_MS && self.link.is_replicated() {
                witness::record_replica(&self.link, &self.disk, &self.options);
                witnessed_ms = self.node.monotonic();
            }
            let dependencies = Dependencies {
                disk: Arc::new(self.disk.clone()),
                clock: Arc::clone(&self.node) as Arc<dyn Clock>,
                random: Box::new(SplitMix::new(self.random.next_u64())),
                sealer: None,
            };
            let began_ms = self.node.monotonic();
            match Host::join(&self.link, self.options.clone(), dependencies) {
                Ok(Some((host, worker, boot))) => {
                    let lineage = self.link.inspect(|replica| replica.machine.group.lineage).unwrap_or_default();
                    self.serve(Session { host, boot, lineage, began_ms }, worker)?;
                }
                Ok(None) => drop(suspend(Wait::Sleep(POLL_MS))?),
                Err(error) => {
                    drop(self.events.send(PdsEvent::Failed(error)));
                    self.link.set_hosting(false);
                    suspend(Wait::Sleep(RETRY_MS))?;
                    self.link.set_hosting(true);
                }
            }
        }
        Ok(())
    }

    fn serve(&self, session: Session, mut worker: Worker) -> Result<(), Killed> {
        let host = session.host.clone();
        while !is_confirmed(&host) {
            suspend(Wait::Sleep(POLL_MS))?;
            if !host.is_current() {
                return Ok(());
            }
        }
        drop(self.events.send(PdsEvent::Started(Box::new(session))));
        suspend(Wait::Sleep(0))?;
        loop {
            // The writer does not wait for the supervisor, and so proposes even if the session is over.
            let was_busy = worker.run_once();
            if self.is_stopping() || !host.is_current() {
                break;
            }
            // A failure is retried.
            drop(host.replicate());
            suspend(if was_busy { Wait::Sleep(0) } else { Wait::Work(POLL_MS) })?;
        }
        // A failed shutdown shows at the next start.
        drop(worker.stop());
        suspend(Wait::Sleep(0)).map(drop)
    }
}

/// On a simulated node, the first poll blocks the fiber until the result is there.
fn is_confirmed(host: &Host) -> bool {
    std::pin::pin!(host.confirm()).poll(&mut Context::from_waker(Waker::noop())) == Poll::Ready(true)
}

impl Cluster {
    /// The true time for the PDS and its clients.
    pub(super) fn pds_time(&self) -> Millis {
        EPOCH.plus(self.now() + self.pds.skipped_ms)
    }

    pub(super) fn start_pds(&mut self, node: u64) {
        let Some(options) = self.pds.options.clone() else { return };
        let borrowed = Arc::new(BorrowedNode {
            id: node,
            process: Mutex::default(),
            wall_ms: AtomicU64::default(),
            monotonic_ms: AtomicU64::default(),
            is_stopping: AtomicBool::default(),
        });
        let (sender, events) = mpsc::channel();
        let server = PdsServer { threads: Vec::new(), node: Arc::clone(&borrowed), events, is_stalled: false };
        let (disk, random) = (self.disks[&node].clone(), SplitMix::new(self.random.next_u64()));
        let supervisor = Supervisor { node: borrowed, link: server.link(), options, disk, random, events: sender };
        self.pds.running.insert(node, server);
        self.spawn(node, move || _ = supervisor.run());
    }

    /// Runs blocking PDS code on a node, if that is up.
    pub(super) fn spawn(&mut self, node: u64, body: impl FnOnce() + Send + 'static) {
        let token = self.next_token();
        let Some(server) = self.pds.running.get_mut(&node) else { return };
        server.threads.push(Thread { fiber: Fiber::new(body), token, waits_for_work: false });
        self.schedule_local(0, node, Local::Resume(token, None));
    }

    /// Calls `run` while the PDS code of a node can see that node.
    pub(super) fn with_node<R>(&mut self, node: u64, run: impl FnOnce(&mut Trace) -> R) -> R {
        let Some(borrowed) = self.pds.running.get(&node).map(|server| Arc::clone(&server.node)) else {
            return run(&mut self.trace);
        };
        let wall_ms = self.pds_time().0.saturating_add_signed(self.impairments.clock_error(node));
        borrowed.wall_ms.store(wall_ms - self.pds.clock_lag_ms, Ordering::Relaxed);
        borrowed.monotonic_ms.store(self.now() + self.pds.skipped_ms, Ordering::Relaxed);
        *borrowed.process() = self.up.remove(&node);
        let result = run(&mut self.trace);
        if let Some(process) = borrowed.process().take() {
            self.up.insert(node, process);
        }
        result
    }

    /// Tells a node's writer that it may have work.
    pub(super) fn wake_writer(&mut self, node: u64) {
        let writer = self.pds.running.get_mut(&node).and_then(|server| server.threads.first_mut());
        let Some(writer) = writer.filter(|writer| writer.waits_for_work) else { return };
        writer.waits_for_work = false;
        let (token, delay_ms) = (writer.token, self.random.below(3));
        self.schedule_local(delay_ms, node, Local::Resume(token, None));
    }

    /// Runs the thread that waits for `token` until it waits again.
    pub(super) fn resume(&mut self, node: u64, token: u64, response: Option<Box<Answer>>) {
        let Some(server) = self.pds.running.get_mut(&node) else { return };
        let Some(index) = server.threads.iter().position(|thread| thread.token == token) else { return };
        if server.is_stalled {
            return self.schedule_local(POLL_MS, node, Local::Resume(token, response));
        }
        let mut thread = server.threads.remove(index);
        let Some(wait) = self.with_node(node, |_| thread.fiber.resume(response.map(|response| *response))) else {
            return;
        };
        let token = self.next_token();
        thread.token = token;
        thread.waits_for_work = matches!(wait, Wait::Work(_));
        self.pds.running.get_mut(&node).expect("the process still runs").threads.insert(index, thread);
        let (input, timer_ms) = match wait {
            Wait::Call(request) => (Some(request(token)), None),
            Wait::Post(input) => (Some(*input), Some(0)),
            Wait::Topology(change) => {
                self.forward_change(node, token, &change);
                (None, Some(TIMEOUT_MS))
            }
            Wait::Sleep(milliseconds) | Wait::Work(milliseconds) => (None, Some(milliseconds)),
        };
        if let (Some(input), Some(process)) = (input, self.up.get_mut(&node)) {
            process.threadless.turn([input]);
        }
        if let Some(timer_ms) = timer_ms {
            self.schedule_local(timer_ms, node, Local::Resume(token, None));
        }
        if index > 0 {
            self.wake_writer(node);
        }
    }

    fn forward_change(&mut self, node: u64, token: u64, change: &Change) {
        let leader = self.up[&node].threadless.core().routes().leaders.get(&CONTROL_GROUP).copied();
        if let Some(leader) = leader.filter(|leader| !self.blocked_links.contains(&(node, *leader))) {
            self.schedule_local(1, leader, Local::Input(Box::new(Input::request(token, Proposal::topology(change)))));
        }
    }
}
