//! A request's body, whose last byte can be held back.
//!
//! A provider stores nothing of a PUT whose body is shorter than its `Content-Length`. So objects that must be created
//! in order can still cross the link together.

use crate::traffic::TAKEN_BYTES;
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::Method;
use hyper::body::{Body, Frame, SizeHint};
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use tokio::sync::watch;

const FRAME_BYTES: usize = 32 << 10;

tokio::task_local! {
    static IS_RELEASED: watch::Receiver<bool>;
}

/// Holds back the last byte of each PUT that `call` makes, until `is_released` is true. They fail if its sender ends.
pub(super) async fn held<T>(is_released: watch::Receiver<bool>, call: impl Future<Output = T>) -> T {
    IS_RELEASED.scope(is_released, call).await
}

/// Counts the bytes that the connection has taken.
pub(super) struct Upload {
    chunks: VecDeque<Bytes>,
    left: u64,
    sent: watch::Sender<u64>,
    /// Whether the last byte may go. The mutex is only there because a body must be `Sync`.
    release: Option<Mutex<BoxFuture<'static, bool>>>,
}

impl Upload {
    pub fn new(method: &Method, chunks: VecDeque<Bytes>, sent: watch::Sender<u64>) -> Self {
        // A request for credentials must pass, since other uploads wait for it.
        let hold = IS_RELEASED.try_with(Clone::clone).ok().filter(|_| method == Method::PUT);
        let release =
            hold.map(|mut hold| async move { hold.wait_for(|is_released| *is_released).await.is_ok() }.boxed());
        let left = chunks.iter().map(|chunk| chunk.len() as u64).sum();
        Self { chunks, left, sent, release: release.map(Mutex::new) }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let (1, Some(release)) = (self.left, &mut self.release) {
            let is_released = ready!(release.get_mut().unwrap_or_else(PoisonError::into_inner).poll_unpin(context));
            self.release = None;
            if !is_released {
                self.chunks.clear();
                return Poll::Ready(Some(Err(io::Error::other("the upload was cancelled"))));
            }
        }
        let Some(mut chunk) = self.chunks.pop_front() else { return Poll::Ready(None) };
        let held_bytes = u64::from(self.release.is_some());
        let frame_bytes = (self.left - held_bytes).min(FRAME_BYTES as u64) as usize;
        if chunk.len() > frame_bytes {
            self.chunks.push_front(chunk.split_off(frame_bytes));
        }
        self.left -= chunk.len() as u64;
        TAKEN_BYTES.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        self.sent.send_modify(|sent| *sent += chunk.len() as u64);
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

#[cfg(test)]
mod tests {
    use crate::store::{Condition, Fault, Store as _};
    use futures_util::FutureExt as _;
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::net::TcpListener;
    use std::time::Duration;

    const BYTES: usize = 100_000;

    /// The turn ends once the server has all but one byte. Returns the PUT's result, and whether that byte came.
    fn put_after(scheme: &str, turn: Result<(), Fault>) -> (Result<bool, Fault>, bool) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let variables = format!(
            "AWS_ACCESS_KEY_ID=a,AWS_SECRET_ACCESS_KEY=b,AWS_ALLOW_HTTP=true,AWS_ENDPOINT_URL={endpoint},\
             GOOGLE_BEARER_TOKEN=c,GOOGLE_ALLOW_HTTP=true,GOOGLE_BASE_URL={endpoint},\
             AZURE_STORAGE_ACCOUNT=d,AZURE_STORAGE_KEY=a2V5,AZURE_ALLOW_HTTP=true,AZURE_STORAGE_ENDPOINT={endpoint}"
        );
        let store = crate::cloud::tests::open(&format!("{scheme}://bucket"), &variables).unwrap();
        let (report, has_arrived) = tokio::sync::oneshot::channel();
        let server = std::thread::spawn(move || {
            let mut request = BufReader::new(listener.accept().unwrap().0);
            request.by_ref().lines().find(|line| line.as_ref().unwrap().is_empty());
            request.read_exact(&mut vec![0; BYTES - 1]).unwrap();
            report.send(()).unwrap();
            let is_complete = request.read_exact(&mut [0]).is_ok();
            drop(request.get_mut().write_all(b"HTTP/1.1 200 OK\r\netag: 1\r\ncontent-length: 0\r\n\r\n"));
            is_complete
        });
        let objects = store.objects(Duration::from_secs(20));
        let put = objects.put_after(has_arrived.map(|_| turn).boxed_local(), "slot", vec![1; BYTES], Condition::Absent);
        (store.runtime().block_on(put), server.join().unwrap())
    }

    #[test]
    fn each_provider_gets_the_last_byte_only_if_the_turn_comes() {
        let cancelled = Fault::Unavailable("cancelled".to_owned());
        for scheme in ["s3", "gs", "az"] {
            assert_eq!(put_after(scheme, Ok(())), (Ok(true), true), "{scheme}");
            assert_eq!(put_after(scheme, Err(cancelled.clone())), (Err(cancelled.clone()), false), "{scheme}");
        }
    }
}
