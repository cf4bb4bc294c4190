//! The sending end of a connection: reconnects for ever, and buffers a bounded number of bytes.
//!
//! A caller writes small amounts itself, without blocking, which saves a thread wake-up. The link's thread writes the rest.

use crate::claim::{self, Claim, Verdict};
use crate::generation::{self, Statement};
use crate::hello::{Channel, Hello, Mismatch};
use crate::identity::{Identity, SharedIdentity};
use crate::inbound::Receiver;
use crate::send_queue::{SendQueue, Totals};
use crate::tls::{self, TIMEOUT};
use bytes::Bytes;
use highwater_base::{Backoff, Lock as _};
use rustls::{ClientConnection, Stream};
use socket2::SockRef;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream, ToSocketAddrs as _};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Unsent bytes that the kernel may hold. No urgent frame can pass them.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
const UNSENT_BYTES_MAX: u32 = 32 << 10;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How often an idle connection carries an empty frame.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The state of the connections to one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LinkStatus {
    /// Why the last attempt to connect failed, until one succeeds.
    pub error: Option<String>,
    /// Bytes accepted for sending.
    pub sent_bytes: u64,
    /// Frames rejected because the link was down or its buffer was full.
    pub dropped_frames: u64,
}

/// An established connection. The thread that writes takes it out of the link's state.
struct Session {
    socket: Arc<TcpStream>,
    version: u16,
    /// The peer's.
    generation: u64,
    /// The process that the peer has claimed to be, if any.
    process: Option<u64>,
    /// The address that was dialed.
    address: String,
    tls: ClientConnection,
    plain: Vec<u8>,
    encrypted: Vec<u8>,
}

impl Session {
    fn write(&mut self, blocking: bool) -> io::Result<()> {
        self.tls.writer().write_all(&self.plain)?;
        self.plain.clear();
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.encrypted)?;
        }
        let written = if blocking {
            (&*self.socket).write_all(&self.encrypted)?;
            self.encrypted.len()
        } else if cfg!(any(not(target_os = "linux"), feature = "portable")) {
            // On macOS a send can block despite `MSG_DONTWAIT`, so the link's thread sends everything.
            0
        } else {
            // After an error the bytes stay, and the link's thread gets the same error.
            let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
            SockRef::from(&*self.socket).send_with_flags(&self.encrypted, flags).unwrap_or(0)
        };
        self.encrypted.drain(..written);
        Ok(())
    }
}

#[derive(Default)]
struct State {
    /// Where to look for the node, in order.
    candidates: Vec<String>,
    /// The one of the latest connection.
    address: String,
    /// Present while connected.
    socket: Option<Arc<TcpStream>>,
    /// Set while a call channel waits for the peer's last greeting. The peer may already be calling, and would wait in vain
    /// for a response that was dropped.
    is_opening: bool,
    /// The protocol version of the latest connection.
    version: u16,
    /// The generation of its peer.
    generation: u64,
    process: Option<u64>,
    session: Option<Box<Session>>,
    queue: SendQueue,
    stopped: bool,
    error: Option<String>,
    /// Whether that error begins with a [`Mismatch`] at the first candidate.
    is_mismatch: bool,
}

impl State {
    fn has_work(&self) -> bool {
        self.session.as_ref().is_some_and(|session| !self.queue.is_empty() || !session.encrypted.is_empty())
    }

    fn disconnect(&mut self) {
        if let Some(socket) = self.socket.take() {
            drop(socket.shutdown(Shutdown::Both));
        }
        self.is_opening = false;
        self.session = None;
        self.queue.clear();
    }
}

pub(crate) struct Link {
    node: u64,
    channel: Channel,
    state: Mutex<State>,
    wake: Condvar,
}

impl Link {
    pub fn start(
        candidates: Vec<String>,
        node: u64,
        channel: Channel,
        identity: SharedIdentity,
        receiver: Arc<dyn Receiver>,
    ) -> io::Result<Arc<Self>> {
        let state = Mutex::new(State { candidates, ..State::default() });
        let link = Arc::new(Self { node, channel, state, wake: Condvar::new() });
        let sender = Arc::clone(&link);
        std::thread::Builder::new().name("peer-send".to_owned()).spawn(move || sender.run(&identity, &*receiver))?;
        Ok(link)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    pub fn status(&self) -> LinkStatus {
        let state = self.state();
        let Totals { accepted_bytes, dropped_frames, .. } = state.queue.totals;
        LinkStatus { error: state.error.clone(), sent_bytes: accepted_bytes, dropped_frames }
    }

    pub fn mismatch(&self) -> Option<String> {
        let state = self.state();
        state.error.clone().filter(|_| state.is_mismatch)
    }

    pub fn fragments_sent(&self) -> u64 {
        self.state().queue.totals.fragments
    }

    pub fn version(&self) -> Option<u16> {
        let state = self.state();
        state.socket.is_some().then_some(state.version)
    }

    /// Whether it is connected to an earlier generation of its node than this one.
    pub fn is_to_earlier(&self, generation: Option<&u64>) -> bool {
        let state = self.state();
        state.socket.is_some() && Some(&state.generation) < generation
    }

    /// The process that it is connected to, if that has made a claim.
    pub fn process(&self) -> Option<u64> {
        let state = self.state();
        state.process.filter(|_| state.socket.is_some())
    }

    /// Closes the connection unless its address is one of these.
    pub fn set_candidates(&self, candidates: &[String]) {
        let mut state = self.state();
        if state.candidates == candidates {
            return;
        }
        state.candidates = candidates.to_vec();
        if state.socket.is_some() && !candidates.contains(&state.address) {
            state.disconnect();
        }
        self.wake();
    }

    pub fn stop(&self) {
        let mut state = self.state();
        state.stopped = true;
        state.disconnect();
        self.wake();
    }

    pub fn reconnect(&self) {
        self.state().disconnect();
        self.wake();
    }

    pub fn wake(&self) {
        self.wake.notify_one();
    }

    pub fn enqueue(&self, push: impl FnOnce(&mut SendQueue, u16) -> bool) -> bool {
        let state = &mut *self.state();
        if state.socket.is_none() && !state.is_opening {
            state.queue.totals.dropped_frames += 1;
            return false;
        }
        push(&mut state.queue, state.version)
    }

    pub fn flush(&self) {
        let mut state = self.state();
        if state.has_work() && state.session.as_ref().is_some_and(|session| session.encrypted.is_empty()) {
            state = self.write(state, false);
        }
        if state.has_work() {
            self.wake();
        }
    }

    /// Writes one chunk without holding the lock.
    fn write<'a>(&'a self, mut state: MutexGuard<'a, State>, blocking: bool) -> MutexGuard<'a, State> {
        let Some(mut session) = state.session.take() else { return state };
        state.queue.take_chunk(session.version, &mut session.plain);
        drop(state);
        let written = session.write(blocking);
        let mut state = self.state();
        if state.socket.as_ref().is_some_and(|socket| Arc::ptr_eq(socket, &session.socket)) {
            match written {
                Ok(()) => state.session = Some(session),
                Err(_) => state.disconnect(),
            }
        }
        state
    }

    fn run(&self, identity: &SharedIdentity, receiver: &dyn Receiver) {
        let mut pause_ms = 0;
        while !self.state().stopped {
            let identity = identity.lock().clone();
            match self.search(&identity, receiver) {
                Ok(session) => {
                    self.serve(session);
                    receiver.closed(self.node, self.channel);
                    pause_ms = 0;
                }
                Err(error) => {
                    let before = self.state().error.replace(error.clone());
                    if before.as_ref() != Some(&error) && self.channel == Channel::Replication {
                        tracing::warn!(event = "peer_unreachable", node = self.node, "{error}");
                    }
                }
            }
            pause_ms = Backoff { min: 20, max: 500 }.after(pause_ms);
            drop(self.wake.wait_timeout(self.state(), Duration::from_millis(pause_ms)));
        }
    }

    /// Tries every candidate, and every IP address of a name, because any of them may lead to another node.
    fn search(&self, identity: &Identity, receiver: &dyn Receiver) -> Result<Session, String> {
        let candidates = self.state().candidates.clone();
        let mut failures = Vec::new();
        for address in candidates {
            let sockets = address.to_socket_addrs().unwrap_or_else(|error| {
                failures.push(format!("at {address}: {error}"));
                Vec::new().into_iter()
            });
            for socket in sockets {
                match self.attempt(&address, socket, identity, receiver) {
                    Ok(session) => return Ok(session),
                    Err(error) => {
                        if failures.is_empty() {
                            self.state().is_mismatch = error.get_ref().is_some_and(|inner| inner.is::<Mismatch>());
                        }
                        failures.push(format!("at {address}: {error}"));
                    }
                }
            }
        }
        failures.dedup();
        if failures.is_empty() {
            failures.push("at any address: `peers` lists none that is left for it".to_owned());
        }
        Err(format!("cannot connect to node {} {}", self.node, failures.join("; ")))
    }

    fn attempt(
        &self,
        address: &str,
        socket: SocketAddr,
        identity: &Identity,
        receiver: &dyn Receiver,
    ) -> io::Result<Session> {
        let socket = TcpStream::connect_timeout(&socket, CONNECT_TIMEOUT)?;
        let result = self.greet(address, socket, identity.clone(), receiver);
        let may_have_queued = result.is_err() && self.state().is_opening;
        if may_have_queued {
            self.state().disconnect();
            receiver.closed(self.node, self.channel);
        }
        result
    }

    fn greet(
        &self,
        address: &str,
        mut socket: TcpStream,
        identity: Identity,
        receiver: &dyn Receiver,
    ) -> io::Result<Session> {
        let hello = Hello { to: self.node, channel: self.channel, ..identity.hello };
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        #[cfg(all(target_os = "linux", not(feature = "portable")))]
        SockRef::from(&socket).set_tcp_user_timeout(Some(TIMEOUT))?;
        // Some sandboxes lack this option, and it only shortens delays.
        #[cfg(all(target_os = "linux", not(feature = "portable")))]
        drop(SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX));
        socket.write_all(&hello.encode())?;
        let offered = hello.check(&Hello::read(&mut socket)?)?;
        let name = tls::NAME.try_into().map_err(io::Error::other)?;
        let mut tls = ClientConnection::new(identity.client, name).map_err(io::Error::other)?;
        tls.set_buffer_limit(None);
        let mut stream = Stream::new(&mut tls, &mut socket);
        // Completes the TLS handshake, so that a peer with the wrong certificate never counts as opening.
        stream.flush().map_err(tls::explain)?;
        self.state().is_opening = self.channel == Channel::Calls;
        let mut greeting = hello.encode();
        if offered >= generation::VERSION {
            greeting.extend(identity.generations.statement_for(self.node).encode());
        }
        stream.write_all(&greeting).map_err(tls::explain)?;
        let version = hello.check(&Hello::read(&mut stream).map_err(tls::explain)?)?;
        let theirs = Statement::read(&mut stream, version)?;
        identity.generations.check(self.node, theirs, |dismissal| receiver.dismissed(dismissal))?;
        let mut process = None;
        if version >= claim::VERSION {
            if let Some(theirs) = claim::read::<Option<Claim>>(&mut stream)? {
                // Before the verdict, for which the other node may be waiting to be reached as well.
                receiver.reach(self.node, address, &theirs)?;
                process = Some(theirs.process);
            }
            claim::write(&mut stream, &receiver.claim())?;
            let verdict: Verdict = claim::read(&mut stream)?;
            receiver.take_verdict(self.node, &verdict);
            verdict.map_err(io::Error::other)?;
        }
        socket.set_read_timeout(None)?;
        Ok(Session {
            socket: Arc::new(socket),
            version,
            generation: theirs.generation,
            process,
            address: address.to_owned(),
            tls,
            plain: Vec::new(),
            encrypted: Vec::new(),
        })
    }

    /// Writes what callers leave, until the connection ends.
    fn serve(&self, session: Session) {
        let socket = Arc::clone(&session.socket);
        std::thread::scope(|scope| {
            let mut state = self.state();
            if !state.candidates.contains(&session.address) {
                // The candidates have changed during the handshake.
                return state.disconnect();
            }
            state.version = session.version;
            state.generation = session.generation;
            state.process = session.process;
            state.address.clone_from(&session.address);
            state.is_opening = false;
            state.socket = Some(Arc::clone(&socket));
            state.session = Some(Box::new(session));
            state.error = None;
            // The peer sends nothing more, so the end of a read is the end of the connection.
            let watcher = std::thread::Builder::new().name("peer-watch".to_owned()).spawn_scoped(scope, || {
                drop((&*socket).read_exact(&mut [0]));
                self.state().disconnect();
                self.wake();
            });
            while watcher.is_ok() && state.socket.is_some() && !state.stopped {
                if state.has_work() {
                    state = self.write(state, true);
                    continue;
                }
                let sent_before = state.queue.totals.accepted_bytes;
                let (guard, wait) =
                    self.wake.wait_timeout(state, KEEPALIVE_INTERVAL).unwrap_or_else(PoisonError::into_inner);
                state = guard;
                if wait.timed_out() && state.queue.totals.accepted_bytes == sent_before {
                    state.queue.push_urgent(Bytes::new());
                }
            }
            state.disconnect();
        });
    }
}
