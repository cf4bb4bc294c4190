//! A TCP transport that times out when there is no progress, regardless of total time.

use crate::failover::split_origin;
use crate::message::Failure;
use crate::mistake::Mistake;
use crate::trickle::{TRICKLE_TIMEOUT, Trickle};
use std::cell::Cell;
use std::fmt;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use ureq::config::Config;
use ureq::http::Uri;
use ureq::http::uri::Authority;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, RustlsConnector, Transport, time,
};
use ureq::{Agent, Error, Timeout};

/// The size of a connection's buffer in each direction. Larger bodies are streamed through it.
const BUFFER_BYTES: usize = 64 << 10;

/// A request up to this size is sent with one write, so that the server is not woken for its headers alone.
const COALESCED_BYTES_MAX: usize = 8 << 10;

/// How often per timeout the socket's send queue is checked.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// With failover: the silence after which a node is probed, to distinguish a slow request from a lost node.
const PROBE_AFTER: Duration = Duration::from_secs(1);

/// With failover: the connect timeout. It allows for one lost SYN.
const FAILOVER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a blocked request checks its deadline.
const DEADLINE_CHECK: Duration = Duration::from_millis(50);

thread_local! {
    static DEADLINE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Runs `requests`. Those that it sends from this thread give up at `deadline`, with an unknown outcome.
pub fn with_deadline<T>(deadline: Instant, requests: impl FnOnce() -> T) -> T {
    struct DeadlineGuard(Option<Instant>);
    impl Drop for DeadlineGuard {
        fn drop(&mut self) {
            DEADLINE.set(self.0);
        }
    }
    let _restore = DeadlineGuard(DEADLINE.replace(Some(deadline)));
    requests()
}

/// Whether this thread is inside [`with_deadline`].
pub(crate) fn has_deadline() -> bool {
    DEADLINE.get().is_some()
}

/// Whether this thread's deadline comes within this time.
pub(crate) fn deadline_is_within(time: Duration) -> bool {
    DEADLINE.get().is_some_and(|deadline| deadline.saturating_duration_since(Instant::now()) <= time)
}

/// Shortens `timeout` to this thread's deadline, and fails once that has passed.
fn until_deadline(timeout: Duration) -> Result<Duration, Error> {
    let Some(deadline) = DEADLINE.get() else { return Ok(timeout) };
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() {
        return Err(Error::Io(io::Error::new(io::ErrorKind::TimedOut, "no response before the caller's deadline")));
    }
    Ok(timeout.min(left))
}

/// Whether the node at `origin` is ready. A proxy may hide the route, so only a server error counts against it.
pub(crate) fn probe(agent: &Agent, origin: &str) -> Result<bool, Error> {
    let mut response = agent.get(format!("{origin}/readyz")).call()?;
    // Read only so that the connection can be reused.
    drop(response.body_mut().with_config().limit(BUFFER_BYTES as u64).read_to_vec());
    Ok(!response.status().is_server_error())
}

/// Leaves DNS to the connector. ureq calls its resolver for every request, even on a pooled connection, and the default
/// one starts a thread each time.
#[derive(Debug)]
pub(crate) struct ResolveOnConnect;

impl Resolver for ResolveOnConnect {
    fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        // ureq requires one address. The connector ignores it.
        let mut addresses = self.empty();
        addresses.push(([0u8; 4], 0).into());
        Ok(addresses)
    }
}

/// Opens TCP connections with a progress timeout, and wraps them in TLS for `https`.
pub(crate) struct ProgressConnector {
    timeout: Duration,
    tls: Arc<RustlsConnector>,
    probes: Option<Agent>,
}

impl ProgressConnector {
    pub(crate) fn new(timeout: Duration, tls: Arc<RustlsConnector>, probes: Option<Agent>) -> Self {
        Self { timeout, tls, probes }
    }
}

impl fmt::Debug for ProgressConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProgressConnector").field("timeout", &self.timeout).finish()
    }
}

impl Connector for ProgressConnector {
    type Out = <RustlsConnector as Connector<ProgressTransport>>::Out;

    fn connect(&self, details: &ConnectionDetails, _: Option<()>) -> Result<Option<Self::Out>, Error> {
        self.open(details).map_err(|error| Failure::of_connect(error).into())
    }
}

/// Whether the URL has something in place of a port, such as 99999. ureq would use the default port instead.
fn has_invalid_port(uri: &Uri) -> bool {
    let ends_with_host = |authority: &Authority| authority.as_str().trim_end_matches(':').ends_with(authority.host());
    uri.port().is_none() && !uri.authority().is_some_and(ends_with_host)
}

/// Looks up the host on another thread, so that the wait can time out. ureq's own timeout panics if no thread starts.
fn resolve(details: &ConnectionDetails, timeout: Duration) -> Result<ResolvedSocketAddrs, Error> {
    let (uri, config) = (details.uri.clone(), details.config.clone());
    let never = NextTimeout { after: time::Duration::NotHappening, ..details.timeout };
    let (sender, receiver) = std::sync::mpsc::channel();
    let look_up = move || drop(sender.send(DefaultResolver::default().resolve(&uri, &config, never)));
    if std::thread::Builder::new().spawn(look_up.clone()).is_err() {
        look_up();
    }
    receiver.recv_timeout(timeout).map_err(|_| Error::Timeout(Timeout::Resolve))?
}

impl ProgressConnector {
    fn open(&self, details: &ConnectionDetails) -> Result<Option<<Self as Connector>::Out>, Error> {
        if has_invalid_port(details.uri) {
            return Err(Failure::from(Mistake::Url).into());
        }
        let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
        let probed = self.probes.clone().map(|agent| (agent, split_origin(&details.uri.to_string()).0.to_owned()));
        let timeout = if probed.is_some() { self.timeout.min(FAILOVER_CONNECT_TIMEOUT) } else { self.timeout };
        for address in &resolve(details, until_deadline(self.timeout)?)? {
            match TcpStream::connect_timeout(address, until_deadline(timeout)?) {
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    let mut transport = ProgressTransport::new(stream, self.timeout, probed)?;
                    transport.expects_http = !details.needs_tls();
                    return self.tls.connect(details, Some(transport));
                }
                Err(error) => failure = error,
            }
        }
        Err(Error::Io(failure))
    }
}

/// A TCP connection that tracks its own progress.
pub(crate) struct ProgressTransport {
    stream: TcpStream,
    buffers: LazyBuffers,
    /// Output that is buffered until the next large write or the next read.
    held: Vec<u8>,
    /// With failover: the agent and origin for probing this node.
    probed: Option<(Agent, String)>,
    timeout: Duration,
    /// The socket's timeouts are those for a thread with a deadline.
    has_deadline: bool,
    /// The connection has no TLS, and has received nothing yet.
    expects_http: bool,
    trickle: Trickle,
}

impl ProgressTransport {
    fn new(stream: TcpStream, timeout: Duration, probed: Option<(Agent, String)>) -> io::Result<Self> {
        let buffers = LazyBuffers::new(BUFFER_BYTES, BUFFER_BYTES);
        let transport = Self {
            stream,
            buffers,
            held: Vec::new(),
            probed,
            timeout,
            has_deadline: false,
            expects_http: false,
            trickle: Trickle::default(),
        };
        transport.set_socket_timeouts()?;
        Ok(transport)
    }

    fn set_socket_timeouts(&self) -> io::Result<()> {
        let longest = match (self.has_deadline, &self.probed) {
            (true, _) => self.timeout.min(DEADLINE_CHECK),
            (false, Some(_)) => self.timeout.min(PROBE_AFTER),
            (false, None) => self.timeout,
        };
        let read_timeout = (self.timeout / CHECKS_PER_TIMEOUT).min(longest).max(Duration::from_millis(1));
        self.stream.set_read_timeout(Some(read_timeout))?;
        self.stream.set_write_timeout(Some(longest))
    }

    /// Called before each read and write. A pooled connection serves threads with and without a deadline.
    fn check_deadline(&mut self) -> Result<(), Error> {
        until_deadline(self.timeout)?;
        if self.has_deadline != has_deadline() {
            self.has_deadline = !self.has_deadline;
            self.set_socket_timeouts()?;
        }
        Ok(())
    }

    /// Writes the held bytes, and then `amount` bytes of the output buffer.
    fn write_output(&mut self, amount: usize) -> Result<(), Error> {
        let held = std::mem::take(&mut self.held);
        let mut sent = 0;
        let mut progressed = Instant::now();
        while sent < held.len() + amount {
            self.check_deadline()?;
            let rest = match sent.checked_sub(held.len()) {
                Some(start) => &self.buffers.output()[start..amount],
                None => &held[sent..],
            };
            // The socket timeout fires only if no byte was written. A partial write returns normally.
            match self.stream.write(rest) {
                Ok(0) => return Err(Error::Io(io::ErrorKind::WriteZero.into())),
                Ok(taken) => {
                    sent += taken;
                    progressed = Instant::now();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if is_timeout(&error) && (self.probed.is_some() || self.has_deadline) => {
                    self.check_stall(progressed, "sending")?
                }
                Err(error) if is_timeout(&error) => return Err(no_progress("sending", self.timeout)),
                Err(error) => return Err(Error::Io(error)),
            }
        }
        Ok(())
    }

    /// Fails if there was no progress for the whole timeout or, with failover, if a silent node is not ready.
    fn check_stall(&self, progressed: Instant, what: &str) -> Result<(), Error> {
        let silence = progressed.elapsed();
        if silence >= self.timeout {
            return Err(no_progress(what, self.timeout));
        }
        match &self.probed {
            // Half, because a socket timeout may fire slightly early.
            Some((agent, origin)) if silence >= PROBE_AFTER / 2 && !probe(agent, origin).unwrap_or(false) => {
                Err(no_progress(&format!("{what}, and the node is not ready"), progressed.elapsed()))
            }
            _ => Ok(()),
        }
    }
}

impl fmt::Debug for ProgressTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PatientTransport").field("peer", &self.stream.peer_addr().ok()).finish()
    }
}

fn no_progress(what: &str, timeout: Duration) -> Error {
    let text = format!("no progress for {} ms while {what}", timeout.as_millis());
    Error::Io(io::Error::new(io::ErrorKind::TimedOut, text))
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

impl Transport for ProgressTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), Error> {
        self.trickle = Trickle::default();
        if self.held.len() + amount > COALESCED_BYTES_MAX {
            return self.write_output(amount);
        }
        self.held.extend_from_slice(&self.buffers.output()[..amount]);
        Ok(())
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, Error> {
        self.write_output(0)?;
        if self.trickle.is_overdue(Instant::now()) {
            return Err(no_progress("the response trickled", TRICKLE_TIMEOUT));
        }
        let mut progressed = Instant::now();
        let mut unsent = unsent_bytes(&self.stream);
        loop {
            self.check_deadline()?;
            let input = self.buffers.input_append_buf();
            match self.stream.read(input) {
                Ok(amount) => {
                    if amount > 0
                        && self.expects_http
                        && let Some(mistake) = Mistake::of_first_byte(input[0])
                    {
                        return Err(Failure::from(mistake).into());
                    }
                    self.expects_http = false;
                    self.trickle.record(amount, Instant::now());
                    self.buffers.input_appended(amount);
                    return Ok(amount > 0);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if is_timeout(&error) => {
                    // On a slow link the kernel buffers megabytes of the request. A shrinking send queue counts as
                    // progress.
                    let left = unsent_bytes(&self.stream);
                    if left < unsent {
                        progressed = Instant::now();
                    }
                    unsent = left;
                    self.check_stall(progressed, "waiting for the response")?;
                }
                Err(error) => return Err(Error::Io(error)),
            }
        }
    }

    fn is_open(&mut self) -> bool {
        // An idle connection has nothing to read. Data or EOF means that it cannot be reused.
        let mut byte = 0_u8;
        let flags = libc::MSG_PEEK | libc::MSG_DONTWAIT;
        // SAFETY: the descriptor is open, and the buffer has the one byte that is asked for.
        let received = unsafe { libc::recv(self.stream.as_raw_fd(), (&raw mut byte).cast(), 1, flags) };
        received < 0 && io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock
    }
}

/// Bytes written to the socket that the peer has not acknowledged, or 0 if unknown.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn unsent_bytes(stream: &TcpStream) -> u64 {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open for as long as `stream` is borrowed, and TIOCOUTQ stores one int.
    let result = unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if result == 0 { u64::try_from(bytes).unwrap_or(0) } else { 0 }
}

/// This platform does not report unacknowledged bytes.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn unsent_bytes(_: &TcpStream) -> u64 {
    0
}

#[cfg(test)]
mod tests {
    #[test]
    fn mistyped_port_is_not_replaced_by_the_default() {
        let is_invalid = |url: &str| super::has_invalid_port(&url.parse().expect("a URL"));
        assert!(["http://a:99999/b", "http://a:44x7", "http://[::1]:70000"].into_iter().all(is_invalid));
        assert!(!["http://a/b:c", "http://a:4437", "http://a:", "http://[::1]"].into_iter().any(is_invalid));
    }
}
