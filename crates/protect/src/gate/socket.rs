//! The two kinds of a gate's sockets: TCP and Unix.

use super::relay;
use crate::config::Address;
use socket2::{Domain, Socket, Type};
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// Connections that the kernel queues while the gate is at its limit. The kernel may allow fewer.
const BACKLOG: i32 = 4_096;
/// Like a port of 127.0.0.1, it is open to a proxy that runs as another user. Its directory limits access.
const UNIX_MODE: u32 = 0o666;

/// An address on which the gate can listen later.
pub(super) enum Reserved {
    Tcp(Socket),
    Unix(PathBuf),
}

pub(super) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Reserved {
    pub fn new(address: &Address<SocketAddr>) -> io::Result<Self> {
        match address {
            Address::Tcp(address) => {
                let socket = Socket::new(Domain::for_address(*address), Type::STREAM, None)?;
                socket.set_reuse_address(true)?;
                socket.set_nonblocking(true)?;
                relay::configure(&socket)?;
                socket.bind(&(*address).into())?;
                Ok(Self::Tcp(socket))
            }
            // Only a trial, because the file is the sign that the databases are ready.
            Address::Unix(path) => {
                drop(bind_unix(path)?);
                fs::remove_file(path)?;
                Ok(Self::Unix(path.clone()))
            }
        }
    }

    /// Also returns the address, with the port that the system has chosen.
    pub fn listen(&self) -> io::Result<(Listener, Address<SocketAddr>)> {
        match self {
            Self::Tcp(socket) => {
                socket.listen(BACKLOG)?;
                let listener = TcpListener::from_std(socket.try_clone()?.into())?;
                let address = Address::Tcp(listener.local_addr()?);
                Ok((Listener::Tcp(listener), address))
            }
            Self::Unix(path) => {
                let socket = bind_unix(path)?;
                fs::set_permissions(path, Permissions::from_mode(UNIX_MODE))?;
                socket.listen(BACKLOG)?;
                Ok((Listener::Unix(UnixListener::from_std(socket.into())?), Address::Unix(path.clone())))
            }
        }
    }

    /// If this fails, as it does for TCP outside Linux, further connections are accepted and reset.
    pub fn stop_listening(&self) {
        match self {
            Self::Tcp(socket) => drop(socket.shutdown(Shutdown::Read)),
            Self::Unix(path) => drop(fs::remove_file(path)),
        }
    }
}

/// Replaces the socket that a killed process has left, but neither one in use nor another kind of file.
fn bind_unix(path: &Path) -> io::Result<Socket> {
    let address = socket2::SockAddr::unix(path)?;
    let new_socket = || {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.set_nonblocking(true).map(|()| socket)
    };
    if path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket()) {
        let connected = new_socket()?.connect(&address);
        if connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
            fs::remove_file(path)?;
        }
    }
    let socket = new_socket()?;
    socket.bind(&address)?;
    Ok(socket)
}

impl Listener {
    pub async fn accept(&self) -> io::Result<TcpStream> {
        match self {
            Self::Tcp(listener) => Ok(listener.accept().await?.0),
            Self::Unix(listener) => for_relay(listener.accept().await?.0),
        }
    }
}

pub(super) async fn connect(target: &Address<String>) -> io::Result<TcpStream> {
    match target {
        Address::Tcp(address) => {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(stream)
        }
        Address::Unix(path) => for_relay(UnixStream::connect(path).await?),
    }
}

/// The relay makes only calls that every stream socket has, so one type serves both kinds.
fn for_relay(stream: UnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())
}
