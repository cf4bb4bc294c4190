//! Socket activation: listening sockets that the service manager (systemd) passes in.
//!
//! It keeps them open while the server restarts, so clients wait in the backlog instead of being refused.

use super::exposure::PlannedListener;
use crate::exit::{self, Status};
use anyhow::{Context as _, Result};
use socket2::{Socket, Type};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::FromRawFd as _;

/// Takes the sockets that were passed in, by address. Call it once.
///
/// # Errors
/// If one is not for a configured listener. Its clients would wait forever, and serving it would bypass the checks of
/// the listener's address.
pub fn inherited_sockets(planned: &[PlannedListener]) -> Result<BTreeMap<SocketAddr, TcpListener>> {
    let descriptors = sd_notify::listen_fds().context("cannot take the sockets in LISTEN_FDS");
    let mut sockets = BTreeMap::new();
    for descriptor in descriptors.map_err(exit::usage_error)? {
        // SAFETY: the service manager passed this open descriptor to this process, and nothing else here uses it.
        let socket = unsafe { Socket::from_raw_fd(descriptor) };
        let Some(address) = listening_address(&socket) else {
            let text = format!(
                "descriptor {descriptor} from the service manager is not a listening TCP socket; in highwater.socket, \
                 use ListenStream=ADDRESS:PORT and Accept=no"
            );
            return Err(exit::with(Status::Wrong, text));
        };
        if !planned.iter().any(|listener| listener.address == address) {
            let configured = Vec::from_iter(planned.iter().map(|listener| listener.address.to_string())).join(", ");
            let text = format!(
                "the service manager passed a socket for {address}, but the configured listeners are {configured}; \
                 give ListenStream= in highwater.socket the same address"
            );
            return Err(exit::with(Status::Wrong, text));
        }
        socket.set_nonblocking(true).with_context(|| format!("cannot use the socket for {address}"))?;
        sockets.insert(address, socket.into());
    }
    Ok(sockets)
}

fn listening_address(socket: &Socket) -> Option<SocketAddr> {
    let is_listening = socket.r#type().ok()? == Type::STREAM && is_listening(socket);
    socket.local_addr().ok()?.as_socket().filter(|_| is_listening)
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn is_listening(socket: &Socket) -> bool {
    socket.is_listener().unwrap_or(false)
}

/// macOS does not report `SO_ACCEPTCONN`, so this only rules out a connected socket.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
fn is_listening(socket: &Socket) -> bool {
    socket.peer_addr().is_err()
}
