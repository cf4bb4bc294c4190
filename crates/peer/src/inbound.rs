//! The receiving end of one connection.

use crate::claim::{self, Claim, Objection, Verdict};
use crate::framing::FrameReader;
use crate::generation::{self, Dismissal, Statement};
use crate::hello::{Channel, Hello};
use crate::identity::Identity;
use crate::tls::{self, TIMEOUT};
use bytes::Bytes;
use rustls::{ServerConnection, Stream};
use std::io::{self, BufRead as _, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How long a handshake waits for this node to reach the caller in turn. It is shorter than the caller's timeout.
const REACH_WAIT: Duration = Duration::from_secs(2);
const REACH_POLL: Duration = Duration::from_millis(10);

/// Callbacks for incoming frames, run on the connection's thread. Blocking in one slows the peer down.
pub trait Receiver: Send + Sync + 'static {
    /// Frames that arrived together.
    fn frames(&self, from: u64, channel: Channel, frames: Vec<Bytes>);

    /// A connection to or from a node closed; frames may be lost.
    fn closed(&self, node: u64, channel: Channel);

    /// An authenticated peer says that the cluster no longer accepts this node.
    fn dismissed(&self, _dismissal: Dismissal) {}

    /// A connection for [`crate::formation::Credentials::serve`], which has not authenticated. It closes afterwards.
    fn formation(&self, _socket: &TcpStream) {}

    /// What this process says about itself. One that says nothing is accepted like a node of an older version.
    fn claim(&self) -> Option<Claim> {
        None
    }

    /// This node has dialed `address` for a node, and an authenticated process has responded.
    /// # Errors
    /// Why that process is not the node. The next address is then tried.
    fn reach(&self, _node: u64, _address: &str, _claim: &Claim) -> io::Result<()> {
        Ok(())
    }

    /// Decides on an authenticated process that has connected. Called repeatedly while it is not reached.
    /// # Errors
    /// Why its connection is closed.
    fn judge(&self, _node: u64, _claim: &Claim) -> Verdict {
        Ok(())
    }

    /// Another node's verdict on this process.
    fn take_verdict(&self, _node: u64, _verdict: &Verdict) {}
}

/// The other end of an accepted connection.
pub(crate) struct Caller {
    pub hello: Hello,
    pub generation: u64,
    /// The process that it has claimed to be, if any.
    pub process: Option<u64>,
}

/// Greets and authenticates a peer. `call_back` makes this node dial a node at once.
pub(crate) fn accept(
    mut socket: &TcpStream,
    identity: Identity,
    receiver: &dyn Receiver,
    call_back: &dyn Fn(u64),
) -> io::Result<(Caller, ServerConnection)> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    let hello = Hello::read(&mut socket)?;
    let reply = Hello { to: hello.from, channel: hello.channel, ..identity.hello };
    socket.write_all(&reply.encode())?;
    if hello.to != reply.from && hello.cluster_id == reply.cluster_id {
        // The caller tries each of its addresses, and reports it if none leads to the node that it wants.
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }
    reply.check(&hello)?;
    let mut connection = ServerConnection::new(identity.server).map_err(io::Error::other)?;
    let mut stream = Stream::new(&mut connection, &mut socket);
    let hello = Hello::read(&mut stream).map_err(tls::explain)?;
    let version = reply.check(&hello)?;
    let theirs = Statement::read(&mut stream, version)?;
    let mut greeting = reply.encode();
    if version >= generation::VERSION {
        greeting.extend(identity.generations.statement_for(hello.from).encode());
    }
    stream.write_all(&greeting)?;
    stream.flush()?;
    identity.generations.check(hello.from, theirs, |dismissal| receiver.dismissed(dismissal))?;
    let mut process = None;
    if version >= claim::VERSION {
        claim::write(&mut stream, &receiver.claim())?;
        let theirs: Option<Claim> = claim::read(&mut stream)?;
        let verdict = theirs.as_ref().map_or(Ok(()), |theirs| await_verdict(hello.from, theirs, receiver, call_back));
        claim::write(&mut stream, &verdict)?;
        // Not `Other`, which is logged: the receiver reports the objections that last.
        verdict.map_err(|objection| io::Error::new(io::ErrorKind::PermissionDenied, objection))?;
        process = theirs.map(|theirs| theirs.process);
    }
    Ok((Caller { hello, generation: theirs.generation, process }, connection))
}

fn await_verdict(node: u64, claim: &Claim, receiver: &dyn Receiver, call_back: &dyn Fn(u64)) -> Verdict {
    let began = Instant::now();
    let mut pause = REACH_POLL;
    loop {
        let verdict = receiver.judge(node, claim);
        if !matches!(verdict, Err(Objection::NotReached(_))) || began.elapsed() >= REACH_WAIT {
            return verdict;
        }
        call_back(node);
        std::thread::sleep(pause);
        pause += REACH_POLL;
    }
}

/// Delivers frames until the connection ends, and counts their fragments.
pub(crate) fn receive(
    mut socket: &TcpStream,
    mut tls: ServerConnection,
    hello: &Hello,
    receiver: &dyn Receiver,
    fragments: &AtomicU64,
) -> io::Result<()> {
    let mut encrypted = vec![0; 256 << 10];
    let mut plain = FrameReader::default();
    loop {
        let mut rest = match socket.read(&mut encrypted) {
            Ok(0) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            length => &encrypted[..length?],
        };
        while !rest.is_empty() {
            if tls.read_tls(&mut rest)? == 0 {
                return Ok(());
            }
            tls.process_new_packets().map_err(io::Error::other)?;
            let mut reader = tls.reader();
            while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                plain.extend(chunk);
                let length = chunk.len();
                reader.consume(length);
            }
        }
        let frames = plain.take_frames()?;
        if plain.fragments > 0 {
            fragments.fetch_add(std::mem::take(&mut plain.fragments), Ordering::Relaxed);
        }
        if !frames.is_empty() {
            receiver.frames(hello.from, hello.channel, frames);
        }
    }
}
