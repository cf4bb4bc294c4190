//! A cluster simulation scenario in which one copy of a spool returns from a total outage with an older disk.

use super::faults::{change_topology, grow_cluster, heal};
use super::honesty::{FOREVER_MS, problems};
use super::queues::lossy_epoch;
use super::recovery::{SPOOL, contains, queue};
use super::world::{Cluster, DATA, Event, Workload, spool_partition};
use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, hold, violated};
use bytes::Bytes;
use highwater_base::Random as _;
use highwater_cluster::{Change, SpoolChange};
use highwater_disk::{Disk as _, SimDisk};
use highwater_node::handle::queues::DivergedCopy;
use highwater_node::shard::{Answer, Input, request};
use highwater_queue::api::Manage;
use highwater_queue::{Batch, Content, Message, Request, Response, Settings};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

const PARTITION: u32 = spool_partition(SPOOL);

/// Each `numReplicas` and `numSync`. The default pair is drawn twice as often.
const PAIRS: [(usize, usize); 6] = [(2, 0), (2, 1), (3, 0), (3, 1), (3, 1), (3, 2)];

/// The longest gap between the starts of nodes that return together. All are up before the control group has a leader.
const TOGETHER_MS: u64 = 300;

/// The time within which an idle copy hears of a commit and stores its position.
const COMMIT_STORED_MS: u64 = 1_000;

struct Acknowledgement {
    node: u64,
    sent_at: u64,
    at: u64,
}

/// Sends messages with unique bodies, and receives none.
#[derive(Default)]
pub(super) struct Sender {
    is_running: bool,
    acknowledged: BTreeMap<Bytes, Acknowledgement>,
    /// Whether they must all end in the queue, rather than in `divergent/`.
    must_serve_all: bool,
    /// From when a copy may have missed the primary's messages, to the power cut.
    last_moments: Range<u64>,
    /// When each request was sent.
    pending: BTreeMap<u64, u64>,
}

fn body(token: u64) -> Bytes {
    format!("<send {token}>").into()
}

pub(super) fn older_disk_after_outage(cluster: &mut Cluster, sender: &mut Sender) -> Checked {
    let (replicas, sync) = cluster.pick(PAIRS.to_vec()).expect("there are pairs");
    create_spool(cluster, sender, replicas, sync)?;
    cluster.run_between(0..2_000, sender)?;

    let (primary, follower) = draw_copies(cluster);
    let victim = if cluster.chance(60) { primary } else { follower };
    cluster.note(if victim == primary { "image of the primary" } else { "image of a follower" }, victim);
    let image = cluster.disks[&victim].fork(cluster.random.next_u64());
    let absent = if cluster.chance(40) { stop_third_node(cluster, [primary, victim], sync) } else { None };
    sender.await_sends(cluster)?;
    if cluster.chance(if absent.is_some() { 70 } else { 40 }) {
        change_epoch(cluster, sender, sync)?;
        sender.await_sends(cluster)?;
    }
    cut_power(cluster, sender)?;

    // The other runs show that an outage alone raises no alarm.
    let is_rolled_back = cluster.chance(85);
    if is_rolled_back {
        roll_back(cluster, sender, victim, image, sync);
    }
    let mut nodes = cluster.shuffled_nodes();
    if let Some(absent) = absent.filter(|_| is_rolled_back) {
        // These two are a majority without the later elections, so terms and epochs can repeat.
        nodes.sort_by_key(|node| ![victim, absent].contains(node));
        cluster.forget_votes(victim);
        cluster.forget_terms();
    }
    restart(cluster, sender, nodes)?;
    heal(cluster, sender)?;
    sender.await_sends(cluster)?;
    if !is_rolled_back && (sync > 0 || lossy_epoch(cluster, SPOOL) == 0) {
        cluster.note("outage without a rollback", 0);
        sender.must_serve_all = true;
        let kept = Vec::from_iter(cluster.disks.values().flat_map(divergent_names));
        hold(Invariant::StatusIsHonest, kept.is_empty(), || format!("nothing was lost, but {kept:?} are kept"))?;
    }
    sender.finish(cluster)
}

/// Stops one node of three until after the outage, if the spool can go on without it.
fn stop_third_node(cluster: &mut Cluster, needed: [u64; 2], sync: usize) -> Option<u64> {
    let (_, followers) = cluster.replicas(PARTITION);
    let is_spare = |node: &u64| !needed.contains(node) && (followers.len() > sync.max(1) || !followers.contains(node));
    let node = cluster.shuffled_nodes().into_iter().find(is_spare).filter(|_| cluster.size == 3)?;
    cluster.note("third node down from the image on", node);
    cluster.crash(node, true, FOREVER_MS);
    Some(node)
}

fn roll_back(cluster: &mut Cluster, sender: &mut Sender, victim: u64, image: SimDisk, sync: usize) {
    image.power_loss();
    cluster.disks.insert(victim, image);
    cluster.note("disk rolled back", victim);
    // Any replica may turn out to have diverged from the others.
    cluster.tampered.extend(cluster.disks.keys());
    if sync == 0 {
        let intact = cluster.disks.iter().filter(|(node, _)| **node != victim);
        let files = Vec::from_iter(intact.flat_map(|(_, disk)| disk.files()));
        // A send that only the victim had is gone with its disk.
        sender.acknowledged.retain(|body, by| by.node != victim || files.iter().any(|(_, file)| contains(file, body)));
    }
}

fn create_spool(cluster: &mut Cluster, sender: &mut Sender, replicas: usize, sync: usize) -> Checked {
    grow_cluster(cluster, sender)?;
    let mut nodes = cluster.shuffled_nodes();
    nodes.truncate(replicas);
    cluster.trace.note(cluster.now(), format_args!("a spool with numSync {sync} on {nodes:?}"));
    let create = SpoolChange::Create { account: String::new(), name: "s".to_owned(), replicas, sync };
    change_topology(cluster, sender, &Change::Spool(create))?;
    change_topology(cluster, sender, &Change::Spool(SpoolChange::Activate(SPOOL, nodes)))?;
    queue(cluster, &Request::Manage(Manage::Put { settings: Settings::default(), unlisted: false }))?;
    sender.is_running = true;
    heal(cluster, sender)
}

/// The nodes of the primary and of one running follower.
fn draw_copies(cluster: &mut Cluster) -> (u64, u64) {
    let (primary, followers) = cluster.replicas(PARTITION);
    (primary, followers.into_iter().find(|node| cluster.up.contains_key(node)).expect("two copies run"))
}

fn change_epoch(cluster: &mut Cluster, sender: &mut Sender, sync: usize) -> Checked {
    let (primary, follower) = draw_copies(cluster);
    if cluster.chance(50) {
        cluster.note("handover after the image", follower);
        change_topology(cluster, sender, &Change::Spool(SpoolChange::HandOver(SPOOL, follower)))?;
    } else {
        cluster.note("election after the image", primary);
        // An asynchronous spool gives up the sends of a primary that stays down for long.
        let down_ms = cluster.between(1..if sync == 0 { 2_000 } else { 5_000 });
        cluster.crash(primary, true, down_ms);
        cluster.run_for(down_ms, sender)?;
    }
    cluster.run_between(100..2_000, sender)
}

fn cut_power(cluster: &mut Cluster, sender: &mut Sender) -> Checked {
    sender.last_moments.start = cluster.now();
    match cluster.random.below(3) {
        0 => cluster.note("outage right after an acknowledgement", 0),
        1 => {
            let (primary, follower) = draw_copies(cluster);
            cluster.note("outage while a follower lags", follower);
            cluster.blocked_links.insert((primary, follower));
            cluster.run_between(100..1_000, sender)?;
        }
        _ => {
            cluster.note("outage of an idle spool", 0);
            sender.is_running = false;
            cluster.run_between(0..3_000, sender)?;
            sender.last_moments.start = cluster.now();
        }
    }
    for node in cluster.shuffled_nodes() {
        cluster.crash(node, true, FOREVER_MS);
    }
    sender.last_moments.end = cluster.now();
    cluster.blocked_links.clear();
    sender.is_running = true;
    cluster.run_between(1..3_000, sender)
}

/// The last of `nodes` may return much later than the others.
fn restart(cluster: &mut Cluster, sender: &mut Sender, mut nodes: Vec<u64>) -> Checked {
    let late = if cluster.chance(50) { nodes.pop() } else { None };
    for node in nodes {
        cluster.schedule.after(cluster.random.below(TOGETHER_MS), Event::Start(node));
    }
    let Some(late) = late else {
        cluster.note("nodes returned together", 0);
        sender.must_serve_all = true;
        return Ok(());
    };
    cluster.run_between(1_000..15_000, sender)?;
    cluster.note("one node returned late", late);
    cluster.schedule.after(0, Event::Start(late));
    Ok(())
}

impl Sender {
    /// Whether no copy need have stored that any of these sends was committed. They then look exactly like sends that were
    /// never acknowledged. A copy stores the commit position with its next write, or soon after it becomes idle.
    fn may_look_unacknowledged(&self, bodies: &[Bytes]) -> bool {
        let sends = Vec::from_iter(bodies.iter().map(|body| &self.acknowledged[body]));
        let Range { start, end } = self.last_moments;
        let is_recent = |at| start < at + COMMIT_STORED_MS && at <= end;
        sends.iter().all(|send| is_recent(send.at) && sends.iter().all(|next| next.sent_at <= send.at))
    }

    /// Runs until a few more sends are acknowledged, and stops right after the last.
    fn await_sends(&mut self, cluster: &mut Cluster) -> Checked {
        let expected = self.acknowledged.len() + cluster.between(1..20) as usize;
        let end = cluster.now() + 30_000;
        while self.acknowledged.len() < expected {
            hold(Invariant::Heals, cluster.now() < end, || "the spool acknowledges no sends".to_owned())?;
            cluster.run_for(1, self)?;
        }
        Ok(())
    }
}

impl Workload for Sender {
    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        check_copy_count(cluster)?;
        let Some(node) = cluster.leader(PARTITION).filter(|_| self.is_running && cluster.chance(50)) else {
            return Ok(());
        };
        let token = cluster.request(node, |token| {
            let message =
                Message { content: Content { body: body(token), ..Content::default() }, ..Message::default() };
            let request = Request::Send(Batch::new(vec![message]).expect("a valid message"));
            Input::request(token, request::Queue { spool: SPOOL, queue: "q".to_owned(), request })
        });
        self.pending.insert(token, cluster.now());
        Ok(())
    }

    fn response(&mut self, cluster: &mut Cluster, node: u64, token: u64, answer: Answer) -> Checked {
        if let Some(sent_at) = self.pending.remove(&token)
            && let Answer::Queue(Ok(located)) = answer
            && let Ok(Response::Sent(ids)) = &located.answer.result
        {
            let epoch = located.answer.epoch;
            cluster.trace.note(cluster.now(), format_args!("send {token}: {ids:?} from node {node} in epoch {epoch}"));
            self.acknowledged.insert(body(token), Acknowledgement { node, sent_at, at: cluster.now() });
        }
        Ok(())
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        begin_final_check();
        self.is_running = false;
        cluster.run_for(500, self)?;
        let served = served_bodies(cluster)?;
        let mut missing = Vec::from_iter(self.acknowledged.keys().filter(|body| !served.contains(*body)).cloned());
        if missing.is_empty() {
            return Ok(());
        }
        if self.must_serve_all {
            return violated(Invariant::AcknowledgedIsThere, format!("the queue lacks {missing:?}"));
        }
        if lossy_epoch(cluster, SPOOL) == 0 && self.may_look_unacknowledged(&missing) {
            cluster.note("only the last sends lost", missing.len() as u64);
            return Ok(());
        }
        for (node, disk) in cluster.disks.clone() {
            let kept = kept_bodies(&disk).map_err(|error| Invariant::LostWritesAreKept.violation(error.to_string()))?;
            if missing.iter().any(|body| kept.contains(body)) {
                cluster.note("lost sends kept", node);
                check_reported(cluster, self, node)?;
            }
            missing.retain(|body| !kept.contains(body));
        }
        hold(Invariant::LostWritesAreKept, missing.is_empty(), || format!("{missing:?} are gone"))
    }
}

/// A copy that waits for a snapshot confirms nothing, so the status must not count on it.
fn check_copy_count(cluster: &mut Cluster) -> Checked {
    for process in cluster.up.values() {
        let core = process.threadless.core();
        let Some(spool) = core.routes().topology.spools.by_number.get(&SPOOL) else { continue };
        let mut live = spool.copies.iter().filter_map(|id| core.peers().live(*id, PARTITION));
        if core.routes().leaders.contains_key(&PARTITION) && live.any(|copy| copy.applied == 0) {
            cluster.trace.count("copy awaits a snapshot");
            let status = &process.threadless.cluster_status().spools[0];
            hold(Invariant::StatusIsHonest, status.have_copies < spool.copies.len(), || format!("{status:?}"))?;
        }
    }
    Ok(())
}

fn served_bodies(cluster: &mut Cluster) -> Checked<BTreeSet<Bytes>> {
    let mut bodies = BTreeSet::new();
    let mut cursor = Some(0);
    while let Some(from) = cursor
        && let Response::Messages(page, next) = queue(cluster, &Request::Browse { state: None, from, limit: 100 })?
    {
        bodies.extend(page.into_iter().map(|message| message.content.body));
        cursor = next;
    }
    Ok(bodies)
}

fn divergent_names(disk: &SimDisk) -> Vec<String> {
    disk.list(&Path::new(DATA).join("divergent")).unwrap_or_default()
}

/// The bodies that `spool export-lost` prints for a node's copies in `divergent/`.
fn kept_bodies(disk: &SimDisk) -> io::Result<BTreeSet<Bytes>> {
    let mut bodies = BTreeSet::new();
    for name in divergent_names(disk).iter().filter(|name| name.starts_with(&format!("s{SPOOL}-"))) {
        let mut copy = DivergedCopy::open(Arc::new(disk.clone()), &Path::new(DATA).join("divergent").join(name))?;
        while let Some((_, page)) = copy.next_page()? {
            bodies.extend(page.into_iter().map(|message| message.content.body));
        }
    }
    Ok(bodies)
}

fn check_reported(cluster: &mut Cluster, sender: &mut Sender, holder: u64) -> Checked {
    // In production, a background task polls the directory.
    let count = divergent_names(&cluster.disks[&holder]).len() as u32;
    cluster.request(holder, |_| Input::DivergentCopies(count));
    cluster.run_for(2_000, sender)?;
    let scope = format!("node {holder}");
    for node in cluster.up.keys() {
        let listed = problems(cluster, *node);
        let is_reported = listed.iter().any(|problem| problem.code == "lost_writes_kept" && problem.scope == scope);
        hold(Invariant::StatusIsHonest, is_reported, || format!("node {node} lists {listed:#?}"))?;
    }
    Ok(())
}
