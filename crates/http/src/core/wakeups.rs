//! Reduces the cost of waking connection tasks: batches wake-ups from other threads, and skips needless polls.

use highwater_base::Lock as _;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};
use tokio::sync::Notify;

thread_local! {
    static THREAD: ThreadId = thread::current().id();
    /// Set while a [`HeldWakeups`] exists.
    static IS_HOLDING: Cell<bool> = const { Cell::new(false) };
    static HELD: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

/// Delays the wake-ups that this thread causes for connections, until dropped.
struct HeldWakeups;

impl HeldWakeups {
    fn begin() -> Self {
        IS_HOLDING.set(true);
        Self
    }

    fn discard(self) {
        HELD.with_borrow_mut(Vec::clear);
    }
}

impl Drop for HeldWakeups {
    fn drop(&mut self) {
        IS_HOLDING.set(false);
        while let Some(task) = HELD.with_borrow_mut(Vec::pop) {
            task.wake();
        }
    }
}

/// A request body that does not wake an HTTP/1 connection for the last chunk.
///
/// hyper asks the connection for more whenever a chunk is taken. For a small request, that is one poll in three, and
/// 3% of the instructions of an append or a send.
pub(crate) struct IncomingBody {
    pub body: Incoming,
    pub is_http1: bool,
}

impl Body for IncomingBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        if !self.is_http1 {
            return Pin::new(&mut self.body).poll_frame(cx);
        }
        let held = HeldWakeups::begin();
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if frame.is_ready() && self.body.is_end_stream() {
            held.discard();
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Collects the wake-ups that other threads have for one connection thread.
///
/// Tokio makes a system call for each task that another thread wakes, and one WAL sync or stream event wakes many.
#[derive(Debug, Default)]
pub(crate) struct Wakeups {
    queued: Mutex<Vec<Waker>>,
    ready: Notify,
}

struct Batched {
    wakeups: Arc<Wakeups>,
    thread: ThreadId,
    task: Waker,
}

impl Wake for Batched {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if IS_HOLDING.get() {
            return HELD.with_borrow_mut(|held| held.push(self.task.clone()));
        }
        if THREAD.try_with(|thread| *thread == self.thread).unwrap_or(true) {
            return self.task.wake_by_ref();
        }
        self.wakeups.queued().push(self.task.clone());
        self.wakeups.ready.notify_one();
    }
}

impl Wakeups {
    fn queued(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.queued.locked()
    }

    /// Delivers wake-ups on the connection thread, until dropped.
    pub async fn deliver(&self) {
        let mut batch = Vec::new();
        loop {
            self.ready.notified().await;
            std::mem::swap(&mut batch, &mut self.queued());
            batch.drain(..).for_each(Waker::wake);
        }
    }

    /// Runs the whole body of a task on that thread.
    pub async fn run(self: Arc<Self>, mut body: Pin<&mut impl Future<Output = ()>>) {
        let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        let waker = Waker::from(Arc::new(Batched { wakeups: self, thread: thread::current().id(), task }));
        poll_fn(|_| body.as_mut().poll(&mut Context::from_waker(&waker))).await;
    }
}

struct WakeFlag {
    woken: AtomicBool,
    task: Waker,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Polls a future only after its own wake-ups. For rare signals whose poll takes a lock that many busy tasks share.
pub(crate) fn poll_when_woken<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let (mut future, mut flag) = (Box::pin(future), None::<Arc<WakeFlag>>);
    poll_fn(move |cx| {
        if flag.as_ref().is_some_and(|flag| !flag.woken.load(Ordering::Acquire) && flag.task.will_wake(cx.waker())) {
            return Poll::Pending;
        }
        let flag = flag.insert(Arc::new(WakeFlag { woken: AtomicBool::new(false), task: cx.waker().clone() }));
        future.as_mut().poll(&mut Context::from_waker(&Arc::clone(flag).into()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::{Body as AnyBody, to_bytes};
    use hyper::{Request, Response, server::conn::http1, service::service_fn};
    use hyper_util::rt::TokioIo;
    use std::pin::pin;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// Echoes ten bodies on one connection, each sent in these parts, and returns how often the connection was polled.
    async fn polls(wrap: fn(Incoming) -> AnyBody, parts: &[&str]) -> u32 {
        let (mut client, socket) = tokio::io::duplex(4_096);
        let echo = move |request: Request<Incoming>| async move {
            let body = to_bytes(wrap(request.into_body()), 4).await;
            // As a write waits for its sync.
            tokio::time::sleep(Duration::from_millis(1)).await;
            body.map(|bytes| Response::new(AnyBody::from(bytes)))
        };
        let server = tokio::spawn(async move {
            let mut connection = pin!(http1::Builder::new().serve_connection(TokioIo::new(socket), service_fn(echo)));
            let mut polls = 0;
            let counted = poll_fn(|cx| {
                polls += 1;
                connection.as_mut().poll(cx).map(|ended| ended.expect("a clean end"))
            });
            Arc::<Wakeups>::default().run(pin!(counted)).await;
            polls
        });
        for _ in 0..10 {
            client.write_all(b"POST / HTTP/1.1\r\ncontent-length: 4\r\n\r\n").await.expect("sent");
            for part in parts {
                client.write_all(part.as_bytes()).await.expect("sent");
                tokio::task::yield_now().await;
            }
            let mut response = Vec::new();
            while !response.ends_with(b"ping") {
                let byte = tokio::time::timeout(Duration::from_secs(30), client.read_u8()).await;
                response.push(byte.expect("no needed wake-up is dropped").expect("a response"));
            }
        }
        drop(client);
        server.await.expect("no panic")
    }

    /// This depends on hyper's internals. If an update removes the gain, remove `IncomingBody`.
    #[tokio::test]
    async fn dropping_the_last_wakeup_saves_polls_and_stalls_no_request() {
        let wrap = |body| AnyBody::new(IncomingBody { body, is_http1: true });
        let (plain, wrapped) = (polls(AnyBody::new, &["ping"]).await, polls(wrap, &["ping"]).await);
        assert!(wrapped < plain, "{wrapped} polls against {plain}");
        // A body that arrives in parts gains nothing, but must complete.
        let parts = ["", "pi", "ng"];
        assert!(polls(wrap, &parts).await <= polls(AnyBody::new, &parts).await);
    }
}
