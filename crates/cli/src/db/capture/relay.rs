//! Relays one connection through the gate, with a thread and a fixed buffer for each direction.

use socket2::{SockRef, TcpKeepalive};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const BUFFER_BYTES: usize = 16 << 10;
/// Below the size of a huge page, which would make each thread cost that much.
pub const STACK_BYTES: usize = 512 << 10;
/// How long a client may accept no byte of a response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a client may be silent after the application has closed its side.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(30);
/// Finds clients that have vanished, which the application's own probes do not reach.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// `is_replicated` waits for every commit so far. `responded` is called when nothing more goes to the client.
pub fn run(client: &TcpStream, application: &TcpStream, is_replicated: &dyn Fn() -> bool, responded: &dyn Fn()) {
    let has_responded = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let requests = || forward_requests(client, application, &has_responded);
        let result = configure(client, application)
            .and_then(|()| std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, requests))
            .and_then(|_| forward_responses(application, client, is_replicated));
        has_responded.store(true, Ordering::Relaxed);
        if result.is_err() {
            drop(application.shutdown(Shutdown::Both));
            reset(client);
        }
        responded();
    });
}

fn configure(client: &TcpStream, application: &TcpStream) -> io::Result<()> {
    // Also if this process is killed, a response that is cut short must not look complete.
    SockRef::from(client).set_linger(Some(Duration::ZERO))?;
    SockRef::from(client).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
    client.set_read_timeout(Some(HALF_CLOSED_TIMEOUT))?;
    client.set_write_timeout(Some(WRITE_TIMEOUT))?;
    client.set_nodelay(true)?;
    application.set_nodelay(true)
}

/// Makes the close a reset, and wakes a thread that reads. The peer may be gone already.
pub fn reset(stream: &TcpStream) {
    drop(SockRef::from(stream).set_linger(Some(Duration::ZERO)));
    drop(stream.shutdown(Shutdown::Read));
}

fn forward_requests(mut client: &TcpStream, mut application: &TcpStream, has_responded: &AtomicBool) {
    let mut buffer = [0; BUFFER_BYTES];
    loop {
        match client.read(&mut buffer) {
            Ok(0) => return drop(application.shutdown(Shutdown::Write)),
            Ok(read) => {
                // An application that has stopped reading may still have sent a response.
                if application.write_all(&buffer[..read]).is_err() {
                    return;
                }
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock && !has_responded.load(Ordering::Relaxed) => {}
            Err(_) => return reset(application),
        }
    }
}

fn forward_responses(
    mut application: &TcpStream,
    mut client: &TcpStream,
    is_replicated: &dyn Fn() -> bool,
) -> io::Result<()> {
    let mut buffer = [0; BUFFER_BYTES];
    // Unread bytes that had arrived before the last wait. A large response thus waits once per socket buffer.
    let mut cleared = 0;
    loop {
        let read = match application.read(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            read => read?,
        };
        if (1..=cleared).contains(&read) {
            cleared -= read;
        } else {
            cleared = if read == BUFFER_BYTES { rustix::io::ioctl_fionread(application)? as usize } else { 0 };
            // The end of the stream waits too, because it can mean success.
            if !is_replicated() {
                return Err(ErrorKind::TimedOut.into());
            }
        }
        if read == 0 {
            SockRef::from(client).set_linger(None)?;
            return client.shutdown(Shutdown::Write);
        }
        client.write_all(&buffer[..read])?;
    }
}
