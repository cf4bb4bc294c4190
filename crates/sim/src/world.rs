//! The state and event loop of the single-server simulation. The *world* is one server, its stream clients, SQLite
//! processes that replicate to it, and the network between them.
//!
//! The *oracle* is the model of the expected state, and `swarm` is the run's random configuration.

use crate::clients::{Administrator, Client, KeylessClient, Producer, Publisher};
use crate::database::{Context, Database};
use crate::invariants::{Checked, Invariant, Violation, hold};
use crate::message::{ClientRequest, Party, Reply, WriteId};
use crate::network::{Network, ReplyDelivery};
use crate::ops::Draft;
use crate::oracle::{Oracle, SavedState};
use crate::schedule::Schedule;
use crate::server::Server;
use crate::swarm::Swarm;
use crate::trace::Trace;
use highwater_base::random::SplitMix;
use highwater_base::{Offset, Random};
use highwater_disk::SimDisk;
use highwater_node::shard::{Answer, SnapshotAnswer};
use highwater_sqlite::batch::CONTENT_TYPE;
use highwater_sqlite::bind::BoundStream;
use highwater_stream::{Create, Operation};
use std::collections::BTreeMap;

/// A scheduled event.
#[derive(Debug)]
pub enum Event {
    /// A copy of a request reaches the server.
    Arrive(u64, ReplyDelivery),
    /// A reply reaches the sender.
    Answer(u64, Box<Reply>),
    /// A request times out.
    GiveUp(u64),
    /// The server runs one iteration of its event loop.
    ServerTurn,
    /// The server's log writes and syncs.
    ServerSync,
    /// The server's checkpoints run.
    ServerCheckpoint,
    /// The server's timers advance by 100 ms.
    ServerTick,
    /// The server fetches the bytes of a read.
    ServerFetch(u64),
    /// The server's process starts.
    ServerStart,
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
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) from: Party,
    pub(crate) request: ClientRequest,
}

/// One delivery of a request, in progress on the server.
#[derive(Debug)]
pub(crate) struct Execution {
    pub(crate) call: u64,
    pub(crate) party: Party,
    pub(crate) request: ClientRequest,
    pub(crate) write: Option<WriteId>,
    pub(crate) returns: ReplyDelivery,
    /// The snapshot whose bytes must be read before it is returned or published.
    pub(crate) located: Option<SnapshotAnswer>,
}

/// All state of one single-server simulation.
pub struct World {
    /// The run's random configuration.
    pub swarm: Swarm,
    /// The random number generator.
    pub random: SplitMix,
    /// The event queue.
    pub schedule: Schedule<Event>,
    /// The trace.
    pub trace: Trace,
    /// The network.
    pub network: Network,
    /// The server.
    pub server: Server,
    /// The databases' processes.
    pub databases: Vec<Database>,
    /// The clients.
    pub clients: Vec<Client>,
    /// The model of the expected state.
    pub oracle: Oracle,
    /// Whether faults are over.
    pub healed: bool,
    /// Whether all data must be verified again because the server restarted.
    pub verify_due: bool,
    /// The stream to which each database replicates.
    pub(crate) database_streams: Vec<BoundStream>,
    pub(crate) calls: BTreeMap<u64, Call>,
    /// The ID of the call that each party is waiting for.
    pub(crate) outstanding: BTreeMap<Party, u64>,
    pub(crate) executions: BTreeMap<u64, Execution>,
    /// The last ID given to a call or an execution.
    pub(crate) last_id: u64,
    pub(crate) turn_due: bool,
    /// A backup of the server's files, with the oracle's state at that time.
    pub(crate) backup: Option<(SimDisk, SavedState)>,
    sync_due: bool,
}

impl World {
    /// A world with a running server and bound databases, before any fault.
    /// # Errors
    /// An invariant that is violated even without faults.
    pub fn new(seed: u64, print: bool) -> Checked<Self> {
        let mut random = SplitMix::new(seed);
        let swarm = Swarm::draw(&mut random);
        let server = Server::new(&swarm, random.next_u64());
        let mut world = Self {
            random,
            schedule: Schedule::default(),
            trace: Trace::new(print),
            network: Network::default(),
            server,
            databases: Vec::new(),
            clients: Vec::new(),
            oracle: Oracle::default(),
            healed: false,
            verify_due: false,
            database_streams: Vec::new(),
            calls: BTreeMap::new(),
            outstanding: BTreeMap::new(),
            executions: BTreeMap::new(),
            last_id: 0,
            turn_due: false,
            backup: None,
            sync_due: false,
            swarm,
        };
        world.trace.note(0, format_args!("seed {seed}: {:?}", world.swarm));
        world.populate()?;
        Ok(world)
    }

    fn populate(&mut self) -> Checked {
        let started = self.server.start()?;
        hold(Invariant::Heals, started.is_ok(), || format!("the first start failed: {started:?}"))?;
        self.server.sync();
        for index in 0..self.swarm.databases {
            let path = format!("databases/{index}");
            self.oracle.watch(&path, true);
            self.bind(index, &path)?;
        }
        let paths: Vec<String> = (0..self.swarm.streams).map(|index| format!("streams/{index}")).collect();
        paths.iter().for_each(|path| self.oracle.watch(path, false));
        for index in 0..self.swarm.producers {
            let path = paths[self.random.below(paths.len() as u64) as usize].clone();
            let id = format!("producer-{}", self.random.below(1 + index as u64));
            self.clients.push(Client::Producer(Producer::new(path, id)));
        }
        for _ in 0..self.swarm.visitors {
            self.clients.push(Client::Visitor(KeylessClient { paths: paths.clone() }));
        }
        self.clients.extend((0..self.swarm.publishers).map(|_| Client::Publisher(Publisher { paths: paths.clone() })));
        self.clients.extend((0..self.swarm.administrators).map(|_| Client::Administrator(Administrator)));
        for index in 0..self.clients.len() {
            self.schedule.after(self.random.below(50), Event::Act(Party::Client(index)));
        }
        for index in 0..self.databases.len() {
            self.schedule.after(0, Event::DatabaseStart(index));
            self.schedule.after(self.random.below(50), Event::Act(Party::Database(index)));
        }
        self.schedule.after(100, Event::ServerTick);
        self.schedule.after(10, Event::ServerCheckpoint);
        if self.swarm.fault_every_ms > 0 && !self.swarm.kinds.is_empty() {
            self.schedule.after(self.swarm.fault_every_ms, Event::Fault);
        }
        Ok(())
    }

    /// Creates a database's stream and binds the database to it, before any fault.
    fn bind(&mut self, index: usize, path: &str) -> Checked {
        let context = &mut self.request_context();
        let new_incarnation = highwater_base::Incarnation::issue(context.random);
        let intent = crate::oracle::register::WriteIntent::Create(new_incarnation, None);
        let write = context.oracle.register.add(path, intent, None, false, bytes::Bytes::new());
        let create = Create {
            content_type: CONTENT_TYPE.to_owned(),
            closed: false,
            incarnation: None,
            new_incarnation,
            expiry: None,
            body: bytes::Bytes::new(),
        };
        self.oracle.arrived(write, self.server.wall(0));
        self.server.write(0, path.to_owned(), Operation::Create(create), 0);
        self.server.turn();
        self.server.sync();
        for (_, answer) in self.server.answers() {
            if let Answer::Write(answer) = answer {
                self.oracle.answered(write, &answer)?;
            }
        }
        self.oracle.observe(&mut self.server, 0)?;
        let incarnation = self.oracle.incarnation(path);
        hold(Invariant::Heals, incarnation == Some(new_incarnation), || {
            format!("{path} was not created: {incarnation:?}")
        })?;
        let stream = BoundStream {
            url: path.to_owned(),
            incarnation: new_incarnation,
            cluster_id: self.server.cluster_id().to_owned(),
            protocol: highwater_client::PROTOCOL,
            end: Offset(0),
        };
        let seed = self.random.next_u64();
        self.databases.push(Database::bind_new(index, path, &stream, self.swarm.page_size, seed, &mut self.oracle));
        self.database_streams.push(stream);
        Ok(())
    }

    fn request_context(&mut self) -> Draft<'_> {
        Draft {
            wall: self.server.wall(self.schedule.now_ms()),
            oracle: &mut self.oracle,
            random: &mut self.random,
            body_bytes_max: self.swarm.body_bytes_max,
            expires: self.swarm.expires,
        }
    }

    /// Virtual milliseconds.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.schedule.now_ms()
    }

    /// Runs the next event. Returns `false` if there is none.
    /// # Errors
    /// An invariant violation.
    pub fn step(&mut self) -> Checked<bool> {
        let Some(event) = self.schedule.take() else { return Ok(false) };
        self.server.set_time(self.schedule.now_ms());
        match event {
            Event::Arrive(call, returns) => self.deliver_request(call, returns),
            Event::Answer(call, reply) => self.deliver_reply(call, &reply)?,
            Event::GiveUp(call) => self.time_out_request(call)?,
            Event::ServerTurn => {
                self.turn_due = false;
                self.server.turn();
                self.after_server_event()?;
            }
            Event::ServerSync => {
                self.sync_due = false;
                self.server.sync();
                self.after_server_event()?;
            }
            Event::ServerCheckpoint => {
                let done = self.server.checkpoint();
                if done > 0 {
                    self.trace.cover("a checkpoint moved payload");
                    self.trace.note(self.schedule.now_ms(), format_args!("{done} checkpoints"));
                }
                self.after_server_event()?;
                let delay_ms = 1 + self.random.below(100);
                self.schedule.after(delay_ms, Event::ServerCheckpoint);
            }
            Event::ServerTick => {
                self.server.tick()?;
                self.after_server_event()?;
                self.schedule.after(100, Event::ServerTick);
            }
            Event::ServerFetch(execution) => self.fetch(execution)?,
            Event::ServerStart => self.start_server()?,
            Event::Act(party) => self.act(party)?,
            Event::Replicate(index) => self.replicate(index)?,
            Event::DatabaseStart(index) => {
                if !self.databases[index].is_up() {
                    self.with_database(index, |database, context| database.start(context))?;
                    if !self.databases[index].is_up() && self.databases[index].retired().is_none() {
                        self.schedule.after(200, Event::DatabaseStart(index));
                    }
                }
            }
            Event::Fault => self.inject_fault()?,
            Event::Space(None) => self.server.disk.set_capacity(None),
            Event::Space(Some(index)) => self.databases[index].disk.set_capacity(None),
        }
        Ok(true)
    }

    /// Runs after each server event: handles a crash, inspects the streams and sends replies.
    pub(crate) fn after_server_event(&mut self) -> Checked {
        if let Some(crash_kind) = self.server.pending_crash() {
            return self.handle_server_crash(crash_kind, "its disk or its log failed");
        }
        self.server.check_invariants()?;
        let answers = self.server.answers();
        self.handle_server_replies(answers)?;
        if self.server.has_unsynced_appends() && !self.sync_due {
            self.sync_due = true;
            self.schedule.after(self.random.below(6), Event::ServerSync);
        }
        if self.verify_due && self.server.serves() {
            self.verify_due = !self.oracle.verify(&mut self.server, self.schedule.now_ms())?;
            let extra = self.server.answers();
            self.handle_server_replies(extra)?;
        }
        Ok(())
    }

    fn act(&mut self, party: Party) -> Checked {
        let (quiet, now_ms) = (self.healed, self.schedule.now_ms());
        match party {
            Party::Client(index) => {
                if !self.outstanding.contains_key(&party) {
                    let mut context = Draft {
                        wall: self.server.wall(now_ms),
                        oracle: &mut self.oracle,
                        random: &mut self.random,
                        body_bytes_max: self.swarm.body_bytes_max,
                        expires: self.swarm.expires,
                    };
                    let next_request = self.clients[index].act(quiet, &mut context);
                    if let Some(request) = next_request {
                        self.trace.note(now_ms, format_args!("{party:?} asks {}", request.describe()));
                        self.send(party, request);
                    }
                }
            }
            Party::Database(index) => {
                let running = now_ms >= self.databases[index].paused_until_ms;
                if running {
                    let is_standby = self.databases[index].is_standby();
                    let stream = if is_standby { self.download(index) } else { None };
                    self.with_database(index, |database, context| {
                        if is_standby {
                            database.follow(stream.as_deref(), context)?;
                        }
                        database.act(quiet, context);
                        database.serve_sessions(context)
                    })?;
                }
            }
        }
        let delay_ms = 1 + self.random.below(2 * self.swarm.latency_ms + 20);
        self.schedule.after(delay_ms, Event::Act(party));
        Ok(())
    }

    /// The bytes of a database's stream, if the server can be read and still has the history that it is bound to.
    pub(crate) fn download(&mut self, index: usize) -> Option<Vec<u8>> {
        let database = &self.databases[index];
        crate::database::restore::download(&database.stream, database.incarnation()?, &mut self.server)
    }

    fn replicate(&mut self, index: usize) -> Checked {
        self.with_database(index, |_, _| Ok(()))
    }

    /// Runs an action on a database, and then handles its consequences.
    pub(crate) fn with_database(
        &mut self,
        index: usize,
        action: impl FnOnce(&mut Database, &mut Context<'_>) -> Checked,
    ) -> Checked {
        let (now_ms, mut requests) = (self.schedule.now_ms(), Vec::new());
        let was_up = self.databases[index].is_up();
        let database = &mut self.databases[index];
        let (oracle, trace) = (&mut self.oracle, &mut self.trace);
        let mut context = Context { now_ms, server_time: self.server.wall(now_ms), oracle, trace, asks: &mut requests };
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
            self.schedule.after(wait_ms, Event::Replicate(index));
        }
        if was_up && !self.databases[index].is_up() {
            self.outstanding.remove(&Party::Database(index));
            self.schedule.after(20 + self.random.below(500), Event::DatabaseStart(index));
            return Ok(());
        }
        for request in requests {
            self.send(Party::Database(index), request);
        }
        Ok(())
    }

    /// The server goes down, and comes up again after a while.
    pub(crate) fn handle_server_crash(&mut self, crash_kind: crate::server::CrashKind, why: &str) -> Checked {
        self.trace.note(self.schedule.now_ms(), format_args!("the server dies ({crash_kind:?}): {why}"));
        if self.server.disk.stopped() {
            self.trace.cover("the server died in the middle of a write");
        } else if self.server.pending_crash().is_some() {
            self.trace.cover("the server's log failed");
        }
        if crash_kind == crate::server::CrashKind::Power {
            self.trace.cover("the server's machine lost power");
        }
        self.server.crash(crash_kind);
        self.server_is_down();
        Ok(())
    }

    pub(crate) fn server_is_down(&mut self) {
        self.verify_due = true;
        self.oracle.server_crashed();
        for (_, execution) in std::mem::take(&mut self.executions) {
            if execution.write.is_some() {
                self.trace.cover("a write's outcome was unknown");
            }
            // The client may notice the broken connection after a delay.
            if self.random.below(2) == 0 && execution.returns == ReplyDelivery::Plain {
                let delay_ms = 1 + self.random.below(self.swarm.latency_ms + 1);
                let reply = execution.request.unanswered("the connection broke");
                self.schedule.after(delay_ms, Event::Answer(execution.call, Box::new(reply)));
            }
        }
        self.schedule.after(20 + self.random.below(2_000), Event::ServerStart);
    }

    fn start_server(&mut self) -> Checked {
        if self.server.is_up() {
            return Ok(());
        }
        let started = self.server.start()?;
        let now_ms = self.schedule.now_ms();
        self.trace.note(now_ms, format_args!("the server starts: {started:?}"));
        if started.is_err() {
            self.trace.cover("the server did not start at once");
            if self.server.disk.stopped() {
                self.server.crash(self.server.death_at_stop);
            } else {
                self.server.crash(crate::server::CrashKind::Process);
            }
            self.schedule.after(100, Event::ServerStart);
            return Ok(());
        }
        self.after_server_event()
    }

    /// Forgets a party's request, so that its reply is dropped.
    pub(crate) fn forget_request(&mut self, party: Party) {
        self.outstanding.remove(&party);
    }

    /// Whether a party waits for a response.
    #[must_use]
    pub fn has_outstanding_request(&self, party: Party) -> bool {
        self.outstanding.contains_key(&party)
    }

    /// The hash of everything that happened, the disks' operations among it.
    #[must_use]
    pub fn hash(&self) -> u64 {
        let mut trace = Trace::default();
        trace.mix(self.trace.hash());
        trace.mix(self.server.disk.trace_hash());
        self.databases.iter().for_each(|database| trace.mix(database.disk.trace_hash()));
        trace.hash()
    }

    /// Builds the violation for a run that did not converge.
    #[must_use]
    pub fn not_converged(&self, what: &str) -> Violation {
        let databases: Vec<_> = self.databases.iter().map(Database::describe).collect();
        let seen = format!("{what} at {} ms; {databases:#?}", self.now_ms());
        Violation { invariant: Invariant::Heals, seen }
    }
}
