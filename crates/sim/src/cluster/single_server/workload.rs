//! The workload of a single server: stream clients, administrators, SQLite processes that replicate to it, and the
//! oracle that inspects the server after each of its steps.

use super::network::{Network, ReplyDelivery};
use super::server::{self, NODE};
use crate::clients::{Administrator, Client, KeylessClient, Producer, Publisher};
use crate::cluster::process::Local;
use crate::cluster::world::{self, Cluster, Workload};
use crate::database::{Context, Database, restore};
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::message::{ClientRequest, Party, Reply, WriteId};
use crate::ops::Draft;
use crate::oracle::register::WriteIntent;
use crate::oracle::{Oracle, SavedState};
use crate::swarm::Swarm;
use bytes::Bytes;
use highwater_base::random::SplitMix;
use highwater_base::{Incarnation, Offset, Random};
use highwater_disk::SimDisk;
use highwater_node::GroupState;
use highwater_node::shard::{Answer, Input, ReadLocated, SnapshotAnswer};
use highwater_sqlite::batch::CONTENT_TYPE;
use highwater_sqlite::bind::BoundStream;
use highwater_stream::{Create, Operation};
use std::collections::BTreeMap;

/// The time within which a server without faults starts, or responds.
const READY_MS: u64 = 2_000;

/// What a timer of the workload stands for.
pub(super) enum Event {
    /// A copy of a request reaches the server.
    Arrive(u64, ReplyDelivery),
    /// A reply reaches the sender.
    Answer(u64, Box<Reply>),
    /// A request times out.
    GiveUp(u64),
    /// The server takes the requests that have arrived.
    ServerTurn,
    /// The server fetches the bytes of a read.
    ServerFetch(u64),
    /// A client or a database takes its next action.
    Act(Party),
    /// A database's replicator is polled.
    Replicate(usize),
    /// A database's process starts.
    DatabaseStart(usize),
    /// A fault is injected.
    Fault,
    /// A full disk has space again: that of the database with this index, or the server's if `None`.
    Space(Option<usize>),
}

/// A request that waits for its response.
pub(super) struct Call {
    pub(super) from: Party,
    pub(super) request: ClientRequest,
}

/// One delivery of a request, in progress on the server.
pub(super) struct Execution {
    pub(super) call: u64,
    pub(super) party: Party,
    pub(super) request: ClientRequest,
    pub(super) write: Option<WriteId>,
    pub(super) returns: ReplyDelivery,
    pub(super) located: Option<Located>,
}

/// Bytes that the server has located but not yet loaded. Other requests proceed meanwhile, as they do in production.
pub(super) enum Located {
    Read(ReadLocated),
    /// A snapshot whose bytes must be read before it is returned or published.
    Snapshot(SnapshotAnswer),
}

/// The clients and databases of a single server, and the model of its expected state.
pub(crate) struct SingleServer {
    /// The run's random configuration.
    pub(super) swarm: Swarm,
    pub(super) network: Network,
    pub(super) databases: Vec<Database>,
    pub(super) clients: Vec<Client>,
    pub(super) oracle: Oracle,
    /// Whether faults are over.
    pub(super) healed: bool,
    /// Whether all data must be verified again because the server restarted.
    pub(super) verify_due: bool,
    /// The stream to which each database replicates.
    pub(super) database_streams: Vec<BoundStream>,
    pub(super) calls: BTreeMap<u64, Call>,
    /// The ID of the call that each party is waiting for.
    pub(super) outstanding: BTreeMap<Party, u64>,
    pub(super) executions: BTreeMap<u64, Execution>,
    /// The requests for the server's next turn.
    pub(super) inbox: Vec<Input<u64>>,
    pub(super) turn_due: bool,
    /// A backup of the server's files, with the oracle's state at that time.
    pub(super) backup: Option<(SimDisk, SavedState)>,
    /// The deployment's identity. It is empty until the first start.
    pub(super) cluster_id: String,
    /// The pending timers, by token.
    pub(super) timers: BTreeMap<u64, Event>,
    /// The responses of the server's current step.
    responses: Vec<(u64, Answer)>,
    /// Whether the server was up when the workload last looked.
    was_up: bool,
}

impl Default for SingleServer {
    fn default() -> Self {
        Self {
            swarm: Swarm::draw(&mut SplitMix::new(0)),
            network: Network::default(),
            databases: Vec::new(),
            clients: Vec::new(),
            oracle: Oracle::default(),
            healed: false,
            verify_due: false,
            database_streams: Vec::new(),
            calls: BTreeMap::new(),
            outstanding: BTreeMap::new(),
            executions: BTreeMap::new(),
            inbox: Vec::new(),
            turn_due: false,
            backup: None,
            cluster_id: String::new(),
            timers: BTreeMap::new(),
            responses: Vec::new(),
            was_up: false,
        }
    }
}

impl Workload for SingleServer {
    fn configure(&mut self, cluster: &mut Cluster) {
        self.swarm = Swarm::draw(&mut cluster.random);
        cluster.trace.note(0, format_args!("{:?}", self.swarm));
        server::configure(cluster, &self.swarm);
    }

    fn begin(&mut self, cluster: &mut Cluster) -> Checked {
        self.await_server(cluster)?;
        for index in 0..self.swarm.databases {
            self.bind(cluster, index)?;
        }
        let paths: Vec<String> = (0..self.swarm.streams).map(|index| format!("streams/{index}")).collect();
        paths.iter().for_each(|path| self.oracle.watch(path, false));
        for index in 0..self.swarm.producers {
            let path = paths[cluster.random.below(paths.len() as u64) as usize].clone();
            let id = format!("producer-{}", cluster.random.below(1 + index as u64));
            self.clients.push(Client::Producer(Producer::new(path, id)));
        }
        for _ in 0..self.swarm.visitors {
            self.clients.push(Client::Visitor(KeylessClient { paths: paths.clone() }));
        }
        self.clients.extend((0..self.swarm.publishers).map(|_| Client::Publisher(Publisher { paths: paths.clone() })));
        self.clients.extend((0..self.swarm.administrators).map(|_| Client::Administrator(Administrator)));
        for index in 0..self.clients.len() {
            let delay_ms = cluster.random.below(50);
            self.after(cluster, delay_ms, Event::Act(Party::Client(index)));
        }
        for index in 0..self.databases.len() {
            self.after(cluster, 0, Event::DatabaseStart(index));
            let delay_ms = cluster.random.below(50);
            self.after(cluster, delay_ms, Event::Act(Party::Database(index)));
        }
        if self.swarm.fault_every_ms > 0 && !self.swarm.kinds.is_empty() {
            self.after(cluster, self.swarm.fault_every_ms, Event::Fault);
        }
        Ok(())
    }

    /// Each client and database has a timer of its own.
    fn act(&mut self, _: &mut Cluster) -> Checked {
        Ok(())
    }

    fn response(&mut self, _: &mut Cluster, _: u64, token: u64, answer: Answer) -> Checked {
        self.responses.push((token, answer));
        Ok(())
    }

    fn after_step(&mut self, cluster: &mut Cluster) -> Checked {
        cluster.crash_if_failed(NODE);
        if server::is_up(cluster) && !self.was_up {
            self.notice_start(cluster)?;
        }
        if !server::is_up(cluster) {
            return self.notice_crash(cluster);
        }
        if let Some(why) = broken_group(cluster) {
            return violated(Invariant::RestartAgrees, why);
        }
        let responses = std::mem::take(&mut self.responses);
        self.handle_server_replies(cluster, responses)?;
        if self.verify_due && server::probe(cluster).serves() {
            self.verify_due = !self.oracle.verify(&mut server::probe(cluster))?;
        }
        Ok(())
    }

    fn timer(&mut self, cluster: &mut Cluster, token: u64) -> Checked {
        let Some(event) = self.timers.remove(&token) else { return Ok(()) };
        match event {
            Event::Arrive(call, returns) => self.deliver_request(cluster, call, returns),
            Event::Answer(call, reply) => self.deliver_reply(cluster, call, &reply)?,
            Event::GiveUp(call) => self.time_out_request(cluster, call)?,
            Event::ServerTurn => {
                self.turn_due = false;
                cluster.schedule_local(0, NODE, Local::Batch(std::mem::take(&mut self.inbox)));
            }
            Event::ServerFetch(execution) => self.fetch(cluster, execution)?,
            Event::Act(party) => self.run_party(cluster, party)?,
            Event::Replicate(index) => self.with_database(cluster, index, |_, _| Ok(()))?,
            Event::DatabaseStart(index) if !self.databases[index].is_up() => {
                self.with_database(cluster, index, |database, context| database.start(context))?;
                if !self.databases[index].is_up() && self.databases[index].retired().is_none() {
                    self.after(cluster, 200, Event::DatabaseStart(index));
                }
            }
            Event::DatabaseStart(_) => {}
            Event::Fault => self.inject_fault(cluster)?,
            Event::Space(None) => {
                cluster.full_disks.remove(&NODE);
                cluster.disks[&NODE].set_capacity(None);
            }
            Event::Space(Some(index)) => self.databases[index].disk.set_capacity(None),
        }
        Ok(())
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        self.check_final_state(cluster)
    }
}

/// Describes a stream group that has stopped or has failed its recovery checks, if there is one.
fn broken_group(cluster: &Cluster) -> Option<String> {
    let is_sound =
        |state: &GroupState| matches!(state, GroupState::Serving | GroupState::Starting | GroupState::HistoryPending);
    let groups = cluster.up.get(&NODE)?.threadless.core().status();
    groups.iter().find(|group| !is_sound(&group.state)).map(|group| format!("group {} is {:?}", group.id, group.state))
}

impl SingleServer {
    /// Sets a timer.
    pub(super) fn after(&mut self, cluster: &mut Cluster, delay_ms: u64, event: Event) {
        let token = cluster.next_token();
        self.timers.insert(token, event);
        cluster.schedule.after(delay_ms, world::Event::Timer(token));
    }

    /// Runs until the server serves, and the oracle has verified what it recovered.
    pub(super) fn await_server(&mut self, cluster: &mut Cluster) -> Checked {
        let deadline_ms = cluster.now() + READY_MS;
        while cluster.now() < deadline_ms && (self.verify_due || !server::probe(cluster).serves()) {
            cluster.run_event(self)?;
        }
        hold(Invariant::Heals, server::probe(cluster).serves(), || "the server does not start".to_owned())?;
        hold(Invariant::AcknowledgedIsThere, !self.verify_due, || {
            "the server's data cannot be read back for verification".to_owned()
        })
    }

    /// Creates a database's stream and binds the database to it, before any fault.
    fn bind(&mut self, cluster: &mut Cluster, index: usize) -> Checked {
        let path = format!("databases/{index}");
        self.oracle.watch(&path, true);
        let new_incarnation = Incarnation::issue(&mut cluster.random);
        let intent = WriteIntent::Create(new_incarnation, None);
        let write = self.oracle.register.add(&path, intent, None, false, Bytes::new());
        let create = Create {
            content_type: CONTENT_TYPE.to_owned(),
            closed: false,
            incarnation: None,
            new_incarnation,
            expiry: None,
            body: Bytes::new(),
        };
        let token = cluster.next_token();
        self.submit_write(cluster, token, write, path.clone(), Operation::Create(create));
        self.schedule_server_turn(cluster);
        if let Some(Answer::Write(answer)) = cluster.await_answer(token, READY_MS, self)? {
            self.oracle.answered(write, &answer)?;
        }
        let incarnation = self.oracle.incarnation(&path);
        hold(Invariant::Heals, incarnation == Some(new_incarnation), || {
            format!("{path} was not created: {incarnation:?}")
        })?;
        let stream = BoundStream {
            url: path.clone(),
            incarnation: new_incarnation,
            cluster_id: self.cluster_id.clone(),
            protocol: highwater_client::PROTOCOL,
            end: Offset(0),
        };
        let seed = cluster.random.next_u64();
        self.databases.push(Database::bind_new(index, &path, &stream, self.swarm.page_size, seed, &mut self.oracle));
        self.database_streams.push(stream);
        Ok(())
    }

    fn notice_start(&mut self, cluster: &mut Cluster) -> Checked {
        if cluster.failing.contains(&NODE) && broken_group(cluster).is_some() {
            // A failed read is not corruption: the files must pass validation once the disk works.
            cluster.crash(NODE, false, 1);
            return Ok(());
        }
        self.was_up = true;
        server::accept_clock(cluster);
        let found = cluster.up[&NODE].threadless.cluster_id();
        if self.cluster_id.is_empty() {
            found.clone_into(&mut self.cluster_id);
        }
        hold(Invariant::RestartAgrees, self.cluster_id == found, || {
            format!("the cluster {} became {found}", self.cluster_id)
        })
    }

    /// Ends the requests in progress if the server has just gone down. Their outcome is unknown.
    pub(super) fn notice_crash(&mut self, cluster: &mut Cluster) -> Checked {
        if !self.was_up || server::is_up(cluster) {
            return Ok(());
        }
        self.was_up = false;
        self.verify_due = true;
        self.inbox.clear();
        self.oracle.server_crashed();
        for execution in std::mem::take(&mut self.executions).into_values() {
            if execution.write.is_some() {
                cluster.trace.cover("a write's outcome was unknown");
            }
            // The client may notice the broken connection after a delay.
            if cluster.chance(50) && execution.returns == ReplyDelivery::Plain {
                let delay_ms = 1 + cluster.random.below(self.swarm.latency_ms + 1);
                let reply = execution.request.unanswered("the connection broke");
                self.after(cluster, delay_ms, Event::Answer(execution.call, Box::new(reply)));
            }
        }
        self.disturb_next_start(cluster)
    }

    fn run_party(&mut self, cluster: &mut Cluster, party: Party) -> Checked {
        let (quiet, now_ms) = (self.healed, cluster.now());
        match party {
            Party::Client(index) => {
                if !self.outstanding.contains_key(&party) {
                    let mut context = Draft {
                        wall: server::wall(cluster),
                        oracle: &mut self.oracle,
                        random: &mut cluster.random,
                        body_bytes_max: self.swarm.body_bytes_max,
                        expires: self.swarm.expires,
                    };
                    let next_request = self.clients[index].act(quiet, &mut context);
                    if let Some(request) = next_request {
                        cluster.trace.note(now_ms, format_args!("{party:?} asks {}", request.describe()));
                        self.send(cluster, party, request);
                    }
                }
            }
            Party::Database(index) => {
                let running = now_ms >= self.databases[index].paused_until_ms;
                if running {
                    let is_standby = self.databases[index].is_standby();
                    let stream = if is_standby { self.download(cluster, index) } else { None };
                    self.with_database(cluster, index, |database, context| {
                        if is_standby {
                            database.follow(stream.as_deref(), context)?;
                        }
                        database.act(quiet, context);
                        database.serve_sessions(context)
                    })?;
                }
            }
        }
        let delay_ms = 1 + cluster.random.below(2 * self.swarm.latency_ms + 20);
        self.after(cluster, delay_ms, Event::Act(party));
        Ok(())
    }

    /// The bytes of a database's stream, if the server can be read and still has the history that it is bound to.
    pub(super) fn download(&self, cluster: &mut Cluster, index: usize) -> Option<Vec<u8>> {
        let database = &self.databases[index];
        restore::download(&database.stream, database.incarnation()?, &mut server::probe(cluster))
    }

    /// Runs an action on a database, and then handles its consequences.
    pub(super) fn with_database(
        &mut self,
        cluster: &mut Cluster,
        index: usize,
        action: impl FnOnce(&mut Database, &mut Context<'_>) -> Checked,
    ) -> Checked {
        let (now_ms, mut requests) = (cluster.now(), Vec::new());
        let was_up = self.databases[index].is_up();
        let database = &mut self.databases[index];
        let server_time = server::wall(cluster);
        let (oracle, trace) = (&mut self.oracle, &mut cluster.trace);
        let mut context = Context { now_ms, server_time, oracle, trace, asks: &mut requests };
        action(database, &mut context)?;
        if now_ms >= database.paused_until_ms && !database.disk.stopped() {
            database.perform(&mut context)?;
        }
        if let Some(crash_kind) = database.pending_crash() {
            context.trace.note(now_ms, format_args!("{} dies: {crash_kind:?}", database.name()));
            database.crash(crash_kind);
        }
        let wait_ms = match database.deadline_ms() {
            _ if now_ms < database.paused_until_ms => Some(database.paused_until_ms - now_ms),
            Some(at) => Some(at.saturating_sub(now_ms).max(1)),
            None => None,
        };
        if let Some(wait_ms) = wait_ms {
            self.after(cluster, wait_ms, Event::Replicate(index));
        }
        if was_up && !self.databases[index].is_up() {
            self.outstanding.remove(&Party::Database(index));
            let delay_ms = 20 + cluster.random.below(500);
            self.after(cluster, delay_ms, Event::DatabaseStart(index));
            return Ok(());
        }
        for request in requests {
            self.send(cluster, Party::Database(index), request);
        }
        Ok(())
    }

    /// Forgets a party's request, so that its reply is dropped.
    pub(super) fn forget_request(&mut self, party: Party) {
        self.outstanding.remove(&party);
    }
}
