//! Firehose benchmarks: latency, replay rate and fan-out.

use super::subject::Subject;
use super::writes::create_request;
use crate::quantiles::Quantiles;
use crate::wire::Wire;
use anyhow::{Context as _, Result, bail, ensure};
use highwater_client::websocket::{Message, WebSocket, WebSocketOptions};
use socket2::{Domain, Socket, Type};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A subscriber counts as caught up after this long without a frame.
const CAUGHT_UP_AFTER: Duration = Duration::from_millis(500);
/// The number of idle subscribers.
const IDLE: usize = 500;
/// The default limit is 64 sockets per address. On Linux, all of 127.0.0.0/8 is local.
const IDLE_PER_ADDRESS: usize = 50;
/// The receive buffer of an idle subscriber's socket.
const IDLE_RECEIVED_BYTES: usize = 4 << 10;
/// A typical network MSS. With loopback's 64 KiB segments, the server's kernel buffers megabytes per socket.
const IDLE_SEGMENT_BYTES: u32 = 1_460;
/// The most that both ends of such a socket buffer.
const IDLE_HELD_BYTES_MAX: usize = 1 << 20;
/// The timeout of each benchmark.
const TIMEOUT: Duration = Duration::from_secs(30);

fn follow(subject: &Subject, cursor: Option<u64>) -> Result<WebSocket> {
    let cursor = cursor.map(|cursor| format!("?cursor={cursor}")).unwrap_or_default();
    let url = format!("ws://{}/xrpc/com.atproto.sync.subscribeRepos{cursor}", subject.address);
    Ok(WebSocket::connect(&url, &WebSocketOptions::default())?)
}

fn frame(socket: &mut WebSocket, wait: Duration) -> Result<Option<usize>> {
    match socket.read(wait)? {
        Some(Message::Binary(frame)) => Ok(Some(frame.len())),
        Some(Message::Close { code, reason }) => bail!("the server closed: {code} {reason}"),
        _ => Ok(None),
    }
}

/// One client writes one record at a time. Measures from the request's first byte to the frame's last.
pub fn to_frame(subject: &Subject, duration: Duration) -> Result<Quantiles> {
    let mut socket = follow(subject, None)?;
    let request = create_request(&subject.accounts[0], 0);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let mut wire = runtime.block_on(Wire::connect(subject.address))?;
    let (mut latencies, start) = (Quantiles::recorder(), Instant::now());
    // An open socket may not be subscribed yet, so the first write is not counted.
    let mut first = true;
    while start.elapsed() < duration || latencies.finish().count == 0 {
        let begun = Instant::now();
        let answered = runtime.spawn({
            let request = request.clone();
            async move {
                wire.round_trip(&request).await?;
                anyhow::Ok(wire)
            }
        });
        ensure!(frame(&mut socket, TIMEOUT)?.is_some() || first, "no frame came");
        if !first {
            latencies.record(begun.elapsed());
        }
        first = false;
        wire = runtime.block_on(answered)??;
    }
    Ok(latencies.finish())
}

/// The results of a replay.
pub struct Replayed {
    /// The number of frames.
    pub events: u64,
    /// Their total size.
    pub bytes: u64,
    /// The time from connecting to the last frame.
    pub took: Duration,
}

/// Reads all retained frames.
pub fn replay(subject: &Subject) -> Result<Replayed> {
    let begun = Instant::now();
    let mut socket = follow(subject, Some(0))?;
    let mut replayed = Replayed { events: 0, bytes: 0, took: Duration::ZERO };
    while let Some(bytes) = frame(&mut socket, if replayed.events == 0 { TIMEOUT } else { CAUGHT_UP_AFTER })? {
        replayed.events += 1;
        replayed.bytes += bytes as u64;
        replayed.took = begun.elapsed();
    }
    ensure!(replayed.events > 0, "nothing was replayed");
    Ok(replayed)
}

/// Subscribers that never read.
struct Idle(Vec<TcpStream>);

impl Idle {
    fn connect(subject: &Subject) -> Result<Self> {
        (0..IDLE).map(|number| idle(subject.address, number)).collect::<Result<_>>().map(Self)
    }

    /// How many the server closed.
    fn closed(&mut self) -> Result<usize> {
        let mut closed = 0;
        for socket in &mut self.0 {
            closed += usize::from(is_closed(socket)?);
        }
        Ok(closed)
    }
}

/// Whether EOF follows the buffered data. An open socket has no EOF, and the server would refill it.
fn is_closed(socket: &mut TcpStream) -> Result<bool> {
    let (mut bytes, mut left) = ([0; 64 << 10], IDLE_HELD_BYTES_MAX);
    while left > 0 {
        match socket.read(&mut bytes) {
            Ok(0) => return Ok(true),
            Ok(read) => left = left.saturating_sub(read),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(true),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(false)
}

fn idle(address: SocketAddr, number: usize) -> Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    let host = u8::try_from(2 + number / IDLE_PER_ADDRESS).context("an address for each fifty")?;
    let here = SocketAddr::from(([127, 0, 0, host], 0));
    socket.bind(&here.into()).context("followers from further addresses of this machine")?;
    socket.set_recv_buffer_size(IDLE_RECEIVED_BYTES)?;
    socket.set_tcp_mss(IDLE_SEGMENT_BYTES)?;
    socket.connect(&address.into())?;
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(TIMEOUT))?;
    let upgrade = format!(
        "GET /xrpc/com.atproto.sync.subscribeRepos HTTP/1.1\r\nHost: {address}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    );
    stream.write_all(upgrade.as_bytes())?;
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        answer.extend(byte);
    }
    ensure!(answer.starts_with(b"HTTP/1.1 101 "), "an idle follower: {}", String::from_utf8_lossy(&answer));
    stream.set_nonblocking(true)?;
    Ok(stream)
}

/// The results of a fan-out run.
pub struct FanOut {
    /// The number of idle subscribers.
    pub idle: u64,
    /// Idle subscribers that the server disconnected.
    pub idle_dropped: u64,
    /// Server memory per idle subscriber, if known.
    pub idle_bytes: Option<f64>,
    /// Records that were written.
    pub written: u64,
    /// Frames received by all subscribers together.
    pub received: u64,
    /// Active subscribers that the server disconnected.
    pub dropped: u64,
    /// Frames that a subscriber missed.
    pub missing: u64,
    /// The time from a write's request until the last active subscriber has its frame. Sampled once per round.
    pub latency_us: Quantiles,
}

/// Runs `busy` subscribers that read everything beside idle ones that read nothing. Records are written at a fixed rate
/// over a few connections. Servers disconnect subscribers that lag by a few thousand frames, so fewer are written.
pub fn fan_out(subject: &Subject, busy: usize, per_second: f64, duration: Duration) -> Result<FanOut> {
    let over = Arc::new(AtomicBool::new(false));
    let memory = || subject.usage().map(|used| used.memory_bytes as f64);
    let without = memory();
    let mut idle = Idle::connect(subject)?;
    std::thread::sleep(CAUGHT_UP_AFTER);
    let idle_bytes = memory().zip(without).map(|(with, without)| (with - without) / IDLE as f64);
    let (received, dropped) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    // When each subscriber received its n-th frame. The latest time counts.
    let last_seen: Arc<Mutex<Vec<Instant>>> = Arc::default();
    let mut threads = Vec::new();
    for _ in 0..busy {
        let mut socket = follow(subject, None)?;
        let (over, received, dropped, last_seen) =
            (Arc::clone(&over), Arc::clone(&received), Arc::clone(&dropped), Arc::clone(&last_seen));
        threads.push(std::thread::Builder::new().stack_size(256 << 10).spawn(move || {
            let mut mine = 0_usize;
            loop {
                match frame(&mut socket, CAUGHT_UP_AFTER) {
                    Ok(Some(_)) => {
                        received.fetch_add(1, Ordering::Relaxed);
                        note(&last_seen, mine);
                        mine += 1;
                    }
                    Ok(None) if over.load(Ordering::Relaxed) => return mine,
                    Ok(None) => {}
                    Err(_) => {
                        dropped.fetch_add(1, Ordering::Relaxed);
                        return mine;
                    }
                }
            }
        })?);
    }
    std::thread::sleep(CAUGHT_UP_AFTER);
    let sent = write(subject, per_second, duration)?;
    over.store(true, Ordering::Relaxed);
    let counts: Vec<usize> =
        threads.into_iter().map(|thread| thread.join().ok().context("a follower panicked")).collect::<Result<_>>()?;
    let mut latencies = Quantiles::recorder();
    let seen = last_seen.lock().unwrap_or_else(PoisonError::into_inner);
    // Responses follow log order, so the n-th request corresponds roughly to the n-th frame.
    for (sent, seen) in sent.iter().zip(seen.iter()) {
        latencies.record(seen.saturating_duration_since(*sent));
    }
    let missing = counts.iter().map(|count| sent.len().saturating_sub(*count) as u64).max().unwrap_or(0);
    Ok(FanOut {
        idle: idle.0.len() as u64,
        idle_dropped: idle.closed()? as u64,
        idle_bytes,
        written: sent.len() as u64,
        received: received.load(Ordering::Relaxed),
        dropped: dropped.load(Ordering::Relaxed),
        missing,
        latency_us: latencies.finish(),
    })
}

fn note(last_seen: &Mutex<Vec<Instant>>, number: usize) {
    let now = Instant::now();
    let mut seen = last_seen.lock().unwrap_or_else(PoisonError::into_inner);
    match seen.get_mut(number) {
        Some(last) => *last = now,
        None => seen.push(now),
    }
}

/// Writes at a fixed rate, one connection per account. Returns the send times in order.
fn write(subject: &Subject, per_second: f64, duration: Duration) -> Result<Vec<Instant>> {
    let connections = subject.accounts.len();
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async {
        let pause = Duration::from_secs_f64(connections as f64 / per_second);
        let start = Instant::now();
        let tasks = (0..connections).map(|connection| {
            let (address, request) = (subject.address, create_request(&subject.accounts[connection], connection));
            tokio::spawn(async move {
                let mut wire = Wire::connect(address).await?;
                let (mut due, mut sent) = (start + pause * connection as u32 / connections as u32, Vec::new());
                while start.elapsed() < duration {
                    tokio::time::sleep_until(due.into()).await;
                    sent.push(Instant::now());
                    wire.round_trip(&request).await?;
                    due += pause;
                }
                anyhow::Ok(sent)
            })
        });
        let mut sent = Vec::new();
        for task in tasks.collect::<Vec<_>>() {
            sent.extend(task.await??);
        }
        sent.sort_unstable();
        Ok(sent)
    })
}
