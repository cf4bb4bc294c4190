//! The gates: each accepts connections up to a limit, and connects them to the application. All run on one event loop.

mod bypass;
mod holds;
mod limit;
pub(crate) mod max_wait;
mod relay;
mod socket;
mod warning;

use crate::captures::Captures;
use crate::config::{Config, Route};
use crate::error::{Error, Result};
use crate::metrics::Waits;
use highwater_base::Lock as _;
use holds::Holds;
use socket::{Listener, Reserved};
use std::io::ErrorKind;
use std::panic;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use warning::Warning;

const RETRY: Duration = Duration::from_millis(20);

pub(crate) struct Gates {
    gates: Vec<Arc<Gate>>,
    timeout: Duration,
    max_wait: Option<Duration>,
}

struct Gate {
    socket: Reserved,
    route: Route,
    timeout: Duration,
    connections_max: usize,
    has_connected: AtomicBool,
    state: Mutex<State>,
    /// Notified once a closed gate has nothing more to relay.
    drained: Condvar,
    limit_warning: Warning,
    target_warning: Warning,
}

#[derive(Default)]
struct State {
    /// Connections on which the application may have more to say.
    responding: u64,
    is_closed: bool,
}

/// Counts a connection in [`State::responding`].
struct Responding<'a>(&'a Gate);

impl Gates {
    /// Reserves the ports without listening, so that a probe succeeds only once the databases are ready.
    pub fn bind(config: &Config) -> Result<Self> {
        let timeout = config.gate.timeout;
        let mut gates = Vec::new();
        if !config.gate.routes.is_empty() {
            let connections_max = limit::connections_max(config);
            for route in &config.gate.routes {
                gates.push(Arc::new(Gate::bind(route, timeout, connections_max)?));
            }
        }
        Ok(Self { gates, timeout, max_wait: config.gate.max_wait })
    }

    pub fn is_empty(&self) -> bool {
        self.gates.is_empty()
    }

    /// Returns a description of each gate.
    pub fn open(&self, captures: Arc<Captures>, waits: Arc<Waits>) -> Result<Vec<String>> {
        let mut opened = Vec::new();
        if self.is_empty() {
            return Ok(opened);
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name("gate-wait")
            .thread_keep_alive(Duration::MAX)
            .build()?;
        // Tokio panics if it has no thread for a wait and cannot start one. With one that stays, it queues the wait.
        start_waiter(&runtime)?;
        let entered = runtime.enter();
        let holds = Arc::new(Holds::start(captures, waits, self.timeout, self.max_wait));
        for gate in &self.gates {
            let cannot_listen = Error::io(format!("the gate cannot listen on {}", gate.route.listen));
            let (listener, address) = gate.socket.listen().map_err(cannot_listen)?;
            tokio::spawn(gate.clone().accept(listener, holds.clone()));
            opened.push(format!("the gate relays {address} to {}", gate.route.target));
        }
        drop(entered);
        std::thread::Builder::new()
            .name("gate".into())
            .spawn(move || runtime.block_on(std::future::pending::<()>()))
            .map_err(Error::no_thread)?;
        Ok(opened)
    }

    /// Refuses new connections. With `drains`, it waits for the last responses of an application that has exited.
    pub fn close(&self, drains: bool) {
        for gate in &self.gates {
            let mut state = gate.state();
            state.is_closed = true;
            gate.socket.stop_listening();
            let timeout = self.timeout + self.max_wait.unwrap_or_default();
            drop(gate.drained.wait_timeout_while(state, timeout, |state| drains && state.responding > 0));
        }
    }
}

impl Gate {
    fn bind(route: &Route, timeout: Duration, connections_max: usize) -> Result<Self> {
        let socket =
            Reserved::new(&route.listen).map_err(Error::io(format!("the gate cannot listen on {}", route.listen)))?;
        Ok(Self {
            socket,
            route: route.clone(),
            timeout,
            connections_max,
            has_connected: AtomicBool::new(false),
            state: Mutex::default(),
            drained: Condvar::new(),
            limit_warning: Warning::default(),
            target_warning: Warning::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    fn is_closed(&self) -> bool {
        self.state().is_closed
    }

    async fn accept(self: Arc<Self>, listener: Listener, holds: Arc<Holds>) {
        let permits = Arc::new(Semaphore::new(self.connections_max));
        loop {
            if permits.available_permits() == 0 {
                let text = format!("has {} connections, so others wait; see --gate-connections", self.connections_max);
                self.limit_warning.print(text);
            }
            let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
            match listener.accept().await {
                Ok(client) => drop(tokio::spawn(self.clone().serve(client, holds.clone(), permit))),
                Err(_) if self.is_closed() => return,
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    self.limit_warning.print(format!("cannot accept connections: {error}"));
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    /// Dropping the client's socket resets its connection.
    async fn serve(self: Arc<Self>, client: TcpStream, holds: Arc<Holds>, _permit: OwnedSemaphorePermit) {
        let Some(application) = self.connect().await else { return };
        relay::run(client, application, &holds, Responding::new(&self)).await;
    }

    /// Waits for an application that is still starting.
    async fn connect(&self) -> Option<TcpStream> {
        let started = Instant::now();
        while !self.is_closed() {
            let is_starting = !self.has_connected.load(Ordering::Relaxed) && started.elapsed() < self.timeout;
            match socket::connect(&self.route.target).await {
                Ok(application) => {
                    self.has_connected.store(true, Ordering::Relaxed);
                    return Some(application);
                }
                // A Unix socket's queue is full. TCP would wait by itself.
                Err(error) if error.kind() == ErrorKind::WouldBlock && started.elapsed() < self.timeout => {
                    tokio::time::sleep(RETRY).await
                }
                Err(_) if is_starting => tokio::time::sleep(RETRY).await,
                Err(error) => {
                    let lacks_ports = error.kind() == ErrorKind::AddrNotAvailable;
                    let advice = if lacks_ports { "; widen net.ipv4.ip_local_port_range" } else { "" };
                    self.target_warning.print(format!("cannot connect to {}: {error}{advice}", self.route.target));
                    break;
                }
            }
        }
        None
    }
}

impl<'a> Responding<'a> {
    fn new(gate: &'a Gate) -> Self {
        gate.state().responding += 1;
        Self(gate)
    }
}

impl Drop for Responding<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.responding -= 1;
        if state.is_closed && state.responding == 0 {
            self.0.drained.notify_all();
        }
    }
}

/// Tokio reports a failure only by a panic, which becomes an error here and is not printed.
fn start_waiter(runtime: &tokio::runtime::Runtime) -> Result<()> {
    let print = panic::take_hook();
    panic::set_hook(Box::new(|_| ()));
    let started = panic::catch_unwind(panic::AssertUnwindSafe(|| drop(runtime.spawn_blocking(|| ()))));
    panic::set_hook(print);
    started.map_err(|_| Error::no_thread(rustix::io::Errno::AGAIN.into()))
}
