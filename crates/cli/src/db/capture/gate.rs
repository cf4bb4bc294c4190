//! The gate's listener: accepts connections up to a limit, and connects each to the application.

use super::arguments::{Arguments, Route};
use super::relay;
use anyhow::{Context as _, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{Domain, Socket, Type};
use std::net::TcpStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Connections that the kernel queues while the gate is at its limit.
const BACKLOG: i32 = 1_024;
/// Descriptors that connections leave to each database.
const DATABASE_DESCRIPTORS: u64 = 64;
const RETRY: Duration = Duration::from_millis(20);
/// Each kind of warning is printed at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Waits for every commit so far, for this long without progress. Returns whether they are replicated.
pub type Replication = Arc<dyn Fn(Duration) -> bool + Send + Sync>;

pub struct Gate {
    socket: Socket,
    route: Route,
    timeout: Duration,
    connections_max: u64,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    connections: u64,
    /// Connections on which the application may have more to say.
    responding: u64,
    has_connected: bool,
    is_closed: bool,
    warned_at: [Option<Instant>; 3],
}

enum Warning {
    Limit,
    Target,
    Reset,
}

impl Gate {
    /// Reserves the ports without listening, so that a probe succeeds only once the databases are ready.
    pub fn bind_all(arguments: &Arguments) -> Result<Vec<Arc<Self>>> {
        let bind = |route: &Route| {
            let socket = Socket::new(Domain::for_address(route.listen), Type::STREAM, None)?;
            socket.set_reuse_address(true)?;
            socket.bind(&route.listen.into()).with_context(|| format!("the gate cannot listen on {}", route.listen))?;
            Ok(Arc::new(Self {
                socket,
                route: route.clone(),
                timeout: Duration::from_secs(arguments.gate_timeout_s.into()),
                connections_max: connections_max(arguments),
                state: Mutex::default(),
                changed: Condvar::new(),
            }))
        };
        arguments.gate.iter().map(bind).collect()
    }

    pub fn open(self: &Arc<Self>, replication: Replication) -> Result<()> {
        self.socket.listen(BACKLOG).with_context(|| format!("the gate cannot listen on {}", self.route.listen))?;
        let address = self.socket.local_addr()?.as_socket().unwrap_or(self.route.listen);
        eprintln!("highwater: the gate relays {address} to {}", self.route.target);
        let gate = self.clone();
        std::thread::Builder::new().name("gate".into()).spawn(move || gate.accept(&replication))?;
        Ok(())
    }

    /// Refuses new connections. With `drains`, it waits for the last responses of an application that has exited.
    pub fn close(&self, drains: bool) {
        let mut state = self.state();
        state.is_closed = true;
        // Ends the listening on Linux. Elsewhere, further connections are accepted and reset.
        drop(self.socket.shutdown(std::net::Shutdown::Read));
        drop(self.changed.wait_timeout_while(state, self.timeout, |state| drains && state.responding > 0));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_all();
    }

    fn warn(&self, kind: Warning, text: &str) {
        let mut state = self.state();
        let warned_at = &mut state.warned_at[kind as usize];
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            drop(state);
            eprintln!("highwater: the gate {text}");
        }
    }

    fn accept(self: Arc<Self>, replication: &Replication) {
        let is_full = |state: &mut State| state.connections >= self.connections_max;
        loop {
            if is_full(&mut self.state()) {
                let text = format!("has {} connections, so others wait; see --gate-connections", self.connections_max);
                self.warn(Warning::Limit, &text);
                drop(self.changed.wait_while(self.state(), is_full));
            }
            let Ok((client, _)) = self.socket.accept() else {
                std::thread::sleep(RETRY);
                continue;
            };
            self.state().connections += 1;
            let gate = self.clone();
            let replication = replication.clone();
            let spawned = std::thread::Builder::new().stack_size(relay::STACK_BYTES).spawn(move || {
                gate.serve(client.into(), &replication);
                gate.update(|state| state.connections -= 1);
            });
            if let Err(error) = spawned {
                self.state().connections -= 1;
                self.warn(Warning::Limit, &format!("cannot start a thread for a connection: {error}"));
            }
        }
    }

    fn serve(&self, client: TcpStream, replication: &Replication) {
        let Some(application) = self.connect() else { return relay::reset(&client) };
        let is_replicated = || {
            let is_replicated = replication(self.timeout);
            if !is_replicated {
                self.warn(Warning::Reset, "resets connections, because commits are not being replicated");
            }
            is_replicated
        };
        self.update(|state| {
            state.has_connected = true;
            state.responding += 1;
        });
        relay::run(&client, &application, &is_replicated, &|| self.update(|state| state.responding -= 1));
    }

    /// Waits for an application that is still starting.
    fn connect(&self) -> Option<TcpStream> {
        let started = Instant::now();
        while !self.state().is_closed {
            let is_starting = !self.state().has_connected && started.elapsed() < self.timeout;
            match TcpStream::connect(&self.route.target) {
                Ok(application) => return Some(application),
                Err(_) if is_starting => std::thread::sleep(RETRY),
                Err(error) => {
                    self.warn(Warning::Target, &format!("cannot connect to {}: {error}", self.route.target));
                    break;
                }
            }
        }
        None
    }
}

/// Raises the limit on descriptors as far as the gates need, and returns how many connections fit for each.
fn connections_max(arguments: &Arguments) -> u64 {
    let reserved = DATABASE_DESCRIPTORS * (1 + arguments.also.len() as u64);
    let per_connection = 2 * arguments.gate.len() as u64;
    let needed = reserved + per_connection * u64::from(arguments.gate_connections);
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let mut limit = current.unwrap_or(u64::MAX);
    let raised = needed.min(maximum.unwrap_or(u64::MAX));
    if raised > limit && setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).is_ok() {
        limit = raised;
    }
    let fitting = (limit.min(needed).saturating_sub(reserved) / per_connection).max(1);
    if limit < needed {
        eprintln!("highwater: the limit of {limit} open files allows the gate only {fitting} connections");
    }
    fitting
}
