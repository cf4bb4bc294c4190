//! Single requests on the peer port, for nodes that are not members yet (`docs/formats/peer.md`).
//!
//! Mutual TLS proves that both sides have the same secret file. Neither sends it.

use crate::hello::Hello;
use crate::tls::{self, TIMEOUT};
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection, Stream};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// Ends with the version.
const MAGIC: &[u8; 8] = b"HWFORM\x01\0";

/// A message has at most 33 addresses of 255 bytes, and 33 secrets.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Twice the limit on nodes.
const CONNECTIONS_MAX: usize = 64;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// An admission includes a query of the caller and a write to the control group.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

const ACCEPT_INTERVAL: Duration = Duration::from_millis(20);

/// The certificates that derive from a secret file.
#[derive(Clone)]
pub struct Credentials {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Credentials {
    /// Derives them from the file's contents.
    /// # Errors
    /// If no certificate can be created.
    pub fn new(secret: &[u8]) -> io::Result<Self> {
        let seed = blake3::derive_key("highwater cluster secret file 1", secret);
        let (client, server) = tls::configs(&seed, &[]).map_err(io::Error::other)?;
        Ok(Self { client, server })
    }

    /// Sends a request and waits for the response.
    /// # Errors
    /// `PermissionDenied` if the other node has another secret, or why it cannot be reached.
    pub fn call(&self, address: &str, request: &[u8]) -> io::Result<Vec<u8>> {
        let mut connected = Err(io::Error::other("the name has no address"));
        for socket in address.to_socket_addrs()? {
            connected = connected.or_else(|_| TcpStream::connect_timeout(&socket, CONNECT_TIMEOUT));
        }
        let mut socket = &connected?;
        configure(socket)?;
        // As long as a member's greeting, so that an older release rejects it at once.
        let mut greeting = MAGIC.to_vec();
        greeting.resize(Hello::BYTES, 0);
        socket.write_all(&greeting)?;
        let mut reply = [0; MAGIC.len()];
        if socket.read_exact(&mut reply).is_err() || reply != *MAGIC {
            return Err(io::Error::other("it is starting, runs without `peers`, or this is not its peer port"));
        }
        let name = tls::NAME.try_into().map_err(io::Error::other)?;
        let mut connection = ClientConnection::new(Arc::clone(&self.client), name).map_err(io::Error::other)?;
        let mut stream = Stream::new(&mut connection, &mut socket);
        write_message(&mut stream, request).map_err(explain)?;
        stream.sock.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        read_message(&mut stream).map_err(explain)
    }

    /// Serves the request of a new connection.
    /// # Errors
    /// If the caller has another secret, the connection fails, or `respond` has no response.
    pub fn serve(&self, mut socket: &TcpStream, respond: &dyn Fn(&[u8]) -> Option<Vec<u8>>) -> io::Result<()> {
        configure(socket)?;
        let mut greeting = [0; Hello::BYTES];
        socket.read_exact(&mut greeting)?;
        if !greeting.starts_with(MAGIC) {
            return Err(ErrorKind::InvalidData.into());
        }
        socket.write_all(MAGIC)?;
        let mut connection = ServerConnection::new(Arc::clone(&self.server)).map_err(io::Error::other)?;
        let mut stream = Stream::new(&mut connection, &mut socket);
        let response = respond(&read_message(&mut stream)?).ok_or(ErrorKind::InvalidData)?;
        write_message(&mut stream, &response)
    }
}

/// Whether a new connection to a member carries such a request. Reads nothing.
pub(crate) fn is_request(socket: &TcpStream) -> bool {
    let mut start = [0; 3];
    configure(socket).and_then(|()| socket.peek(&mut start)).is_ok() && MAGIC.starts_with(&start)
}

/// Serves requests on the peer port of a node that has no transport yet. Dropping it frees the port.
pub struct Responder(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl Responder {
    /// Starts to accept connections.
    /// # Errors
    /// If no thread can be created.
    pub fn start(
        listener: TcpListener,
        credentials: Credentials,
        respond: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let (running, stopped) = mpsc::channel();
        let serve = Arc::new(move |socket: TcpStream| drop(credentials.serve(&socket, &respond)));
        let thread = Builder::new().name("peer-accept".to_owned()).spawn(move || {
            while stopped.recv_timeout(ACCEPT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let free = CONNECTIONS_MAX.saturating_sub(Arc::strong_count(&serve));
                for socket in listener.incoming().map_while(Result::ok).take(free) {
                    let serve = Arc::clone(&serve);
                    drop(Builder::new().name("peer-receive".to_owned()).spawn(move || serve(socket)));
                }
            }
        })?;
        Ok(Self(Some((running, thread))))
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.0.take() {
            drop(running);
            drop(thread.join());
        }
    }
}

fn configure(socket: &TcpStream) -> io::Result<()> {
    // On macOS a connection inherits this from its listener.
    socket.set_nonblocking(false)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))
}

pub(crate) fn write_message(stream: &mut impl Write, message: &[u8]) -> io::Result<()> {
    stream.write_all(&[&(message.len() as u32).to_le_bytes(), message].concat())?;
    stream.flush()
}

pub(crate) fn read_message(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut header = [0; 4];
    stream.read_exact(&mut header)?;
    let length = u32::from_le_bytes(header) as usize;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::other(format!("a message of {length} bytes exceeds the limit")));
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message)?;
    Ok(message)
}

fn explain(error: io::Error) -> io::Error {
    if error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()) {
        let advice = "it has another cluster secret. Give every node the same `cluster_secret_file`";
        return io::Error::new(ErrorKind::PermissionDenied, advice);
    }
    error
}
