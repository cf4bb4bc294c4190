//! The receiving end of one connection.

use crate::hello::{Channel, Hello};
use crate::tls::{self, TIMEOUT};
use bytes::{Buf as _, Bytes, BytesMut};
use rustls::{ServerConfig, ServerConnection, Stream};
use std::io::{self, BufRead as _, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;

/// Bytes of one frame: twice the largest request.
pub const FRAME_BYTES_MAX: usize = 64 << 20;

/// Callbacks for incoming frames, run on the connection's thread. Blocking in one slows the peer down.
pub trait Receiver: Send + Sync + 'static {
    /// Frames that arrived together.
    fn frames(&self, from: u64, channel: Channel, frames: Vec<Bytes>);

    /// A connection to or from a node closed; frames may be lost.
    fn closed(&self, node: u64, channel: Channel);
}

/// Greets and authenticates a peer.
pub(crate) fn accept(
    mut socket: &TcpStream,
    own: &Hello,
    config: Arc<ServerConfig>,
) -> io::Result<(Hello, ServerConnection)> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    let hello = Hello::read(&mut socket)?;
    let reply = Hello { to: hello.from, channel: hello.channel, ..own.clone() };
    socket.write_all(&reply.encode())?;
    reply.check(&hello)?;
    let mut connection = ServerConnection::new(config).map_err(io::Error::other)?;
    let mut stream = Stream::new(&mut connection, &mut socket);
    let hello = Hello::read(&mut stream).map_err(tls::explain)?;
    reply.check(&hello)?;
    stream.write_all(&reply.encode())?;
    stream.flush()?;
    Ok((hello, connection))
}

/// Delivers frames until the connection ends.
pub(crate) fn receive(
    mut socket: &TcpStream,
    mut tls: ServerConnection,
    hello: &Hello,
    receiver: &dyn Receiver,
) -> io::Result<()> {
    let mut encrypted = vec![0; 256 << 10];
    let mut plain = BytesMut::new();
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
                plain.extend_from_slice(chunk);
                let length = chunk.len();
                reader.consume(length);
            }
        }
        let mut frames = Vec::new();
        while let Some(header) = plain.first_chunk() {
            let length = u32::from_le_bytes(*header) as usize;
            if length > FRAME_BYTES_MAX {
                return Err(io::Error::other(format!("a frame of {length} bytes exceeds the limit")));
            }
            if plain.len() < 4 + length {
                break;
            }
            plain.advance(4);
            // An empty frame is a keepalive.
            if length > 0 {
                frames.push(plain.split_to(length).freeze());
            }
            if length > 1 << 20 {
                // Do not keep the allocation of a large frame.
                plain = BytesMut::from(&plain[..]);
            }
        }
        if !frames.is_empty() {
            receiver.frames(hello.from, hello.channel, frames);
        }
    }
}
