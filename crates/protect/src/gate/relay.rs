//! Relays one connection through the gate. Bytes take memory only between their read and their write.

use super::holds::Holds;
use socket2::{SockRef, Socket, TcpKeepalive};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout};

const CHUNK_BYTES_MAX: usize = 16 << 10;
/// How long a client may take to accept one chunk of a response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a client may be silent after the application has closed its side.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(30);
/// Finds clients that have vanished, which the application's own probes do not reach.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// What each direction of a connection must know of the other's end.
#[derive(Default)]
struct Ends {
    responded: SetOnce<()>,
    /// A write has met the application's reset. The kernel reports that once, so a read then sees an orderly end.
    was_aborted: AtomicBool,
}

/// Sets the options of a client's socket, which it inherits from the listener.
pub(super) fn configure(listener: &Socket) -> io::Result<()> {
    // Closing is a reset until the response has ended. Also if this process is killed, a response that is cut short
    // must not look complete.
    listener.set_linger(Some(Duration::ZERO))?;
    listener.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
    listener.set_tcp_nodelay(true)
}

/// `responding` is dropped when nothing more goes to the client.
pub(super) async fn run<R>(mut client: TcpStream, mut application: TcpStream, holds: &Holds, responding: R) {
    let (from_client, to_client) = client.split();
    let (from_application, to_application) = application.split();
    let ends = Ends::default();
    let responses = async {
        let _responding = responding;
        forward_responses(from_application, to_client, holds, &ends).await?;
        ends.responded.set(()).map_err(io::Error::other)
    };
    let relayed = tokio::try_join!(forward_requests(from_client, to_application, &ends), responses);
    if relayed.is_err() {
        // A request that is cut short must not look complete either. The application may be gone already.
        drop(SockRef::from(&application).set_linger(Some(Duration::ZERO)));
    }
}

/// The next bytes, or none at the end of the stream.
async fn read_chunk(stream: &mut ReadHalf<'_>) -> io::Result<Vec<u8>> {
    poll_fn(|context| {
        // On the stack of each poll, so that a connection that waits has no buffer.
        let mut space = [MaybeUninit::uninit(); CHUNK_BYTES_MAX];
        let mut buffer = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut *stream).poll_read(context, &mut buffer))?;
        Poll::Ready(Ok(buffer.filled().to_vec()))
    })
    .await
}

async fn forward_requests(mut client: ReadHalf<'_>, mut application: WriteHalf<'_>, ends: &Ends) -> io::Result<()> {
    loop {
        let silence = async {
            ends.responded.wait().await;
            sleep(HALF_CLOSED_TIMEOUT).await;
        };
        let chunk = tokio::select! {
            biased;
            chunk = read_chunk(&mut client) => chunk?,
            () = silence => return Err(ErrorKind::TimedOut.into()),
        };
        // An application that has stopped reading may still have sent a response, so its errors end only this direction.
        if chunk.is_empty() {
            drop(application.shutdown().await);
            return Ok(());
        }
        if let Err(error) = application.write_all(&chunk).await {
            // A broken pipe follows an orderly close.
            ends.was_aborted.store(error.kind() != ErrorKind::BrokenPipe, Ordering::Relaxed);
            return Ok(());
        }
    }
}

async fn forward_responses(
    mut application: ReadHalf<'_>,
    mut client: WriteHalf<'_>,
    holds: &Holds,
    ends: &Ends,
) -> io::Result<()> {
    // Unread bytes that had arrived before the last hold. A large response is thus held once per socket buffer.
    let mut cleared = 0;
    loop {
        let chunk = read_chunk(&mut application).await?;
        if chunk.is_empty() && ends.was_aborted.load(Ordering::Relaxed) {
            return Err(ErrorKind::ConnectionReset.into());
        }
        if (1..=cleared).contains(&chunk.len()) {
            cleared -= chunk.len();
        } else {
            let is_full = chunk.len() == CHUNK_BYTES_MAX;
            cleared = if is_full { rustix::io::ioctl_fionread(application.as_ref())? as usize } else { 0 };
            // The end of the stream is held too, because it can mean success.
            holds.hold().await?;
        }
        if chunk.is_empty() {
            SockRef::from(client.as_ref()).set_linger(None)?;
            return client.shutdown().await;
        }
        timeout(WRITE_TIMEOUT, client.write_all(&chunk)).await??;
    }
}
