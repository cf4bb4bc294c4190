//! The receiving end of one connection.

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
}

/// Greets and authenticates a peer. Also returns its generation.
pub(crate) fn accept(
    mut socket: &TcpStream,
    identity: Identity,
    receiver: &dyn Receiver,
) -> io::Result<(Hello, u64, ServerConnection)> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    let hello = Hello::read(&mut socket)?;
    let reply = Hello { to: hello.from, channel: hello.channel, ..identity.hello };
    socket.write_all(&reply.encode())?;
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
    Ok((hello, theirs.generation, connection))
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
