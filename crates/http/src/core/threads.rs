//! Single-threaded runtimes that serve connections.
//!
//! A work-stealing runtime wakes a second worker for every request, because a task that is woken while running is
//! offered to others. On a small machine that costs more than the request itself. A connection that stays on one thread
//! wakes no other.

use crate::core::tasks::boxed;
use crate::core::wakeups::Wakeups;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// The connection threads. Dropping this stops them and aborts their connections.
///
/// With no threads, the accepting runtime serves connections.
#[derive(Debug, Default)]
pub struct ConnectionThreads(Vec<ConnectionThread>);

#[derive(Debug)]
struct ConnectionThread {
    runtime: Handle,
    wakeups: Arc<Wakeups>,
    connections: Arc<AtomicUsize>,
    /// The thread ends when this is dropped.
    _open: oneshot::Sender<()>,
}

/// Counts a connection against its thread until dropped.
struct LoadGuard(Arc<AtomicUsize>);

impl Drop for LoadGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ConnectionThreads {
    /// Starts one thread per CPU.
    /// # Errors
    /// A thread or its descriptors could not be created.
    pub fn start() -> io::Result<Self> {
        (0..thread::available_parallelism()?.get()).map(ConnectionThread::start).collect::<io::Result<_>>().map(Self)
    }

    /// Serves a connection on the least loaded thread, and tracks it in `connections`.
    pub(crate) fn spawn<F>(
        &self,
        connections: &mut JoinSet<()>,
        stream: TcpStream,
        serve: impl FnOnce(TcpStream) -> F + Send + 'static,
    ) -> io::Result<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let Some(worker) = self.0.iter().min_by_key(|worker| worker.connections.load(Ordering::Relaxed)) else {
            connections.spawn(boxed(serve(stream)));
            return Ok(());
        };
        worker.connections.fetch_add(1, Ordering::Relaxed);
        let guard = LoadGuard(Arc::clone(&worker.connections));
        let stream = stream.into_std()?;
        let wakeups = Arc::clone(&worker.wakeups);
        let task = async move {
            let _guard = guard;
            // Register the socket here, so that it belongs to this thread's reactor.
            match TcpStream::from_std(stream) {
                Ok(stream) => wakeups.run(std::pin::pin!(serve(stream))).await,
                Err(error) => tracing::warn!(event = "accept_failed", %error, "a connection could not be served"),
            }
        };
        connections.spawn_on(task, &worker.runtime);
        Ok(())
    }
}

impl ConnectionThread {
    fn start(number: usize) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (open, closed) = oneshot::channel::<()>();
        let handle = runtime.handle().clone();
        let wakeups = Arc::<Wakeups>::default();
        let own = Arc::clone(&wakeups);
        runtime.spawn(boxed(async move { own.deliver().await }));
        runtime.spawn(boxed(highwater_node::batch_requests()));
        thread::Builder::new().name(format!("http-{number}")).spawn(move || {
            // Stop whether the sender was used or dropped.
            drop(runtime.block_on(closed));
            runtime.shutdown_background();
        })?;
        Ok(Self { runtime: handle, wakeups, connections: Arc::default(), _open: open })
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::ConnectionThreads as Lanes;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::sync::Mutex;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    /// Opens four connections, closes those of one thread, then opens another.
    #[tokio::test]
    async fn connections_are_balanced_and_stay_on_their_thread() {
        let threads =
            ConnectionThreads((0..2).map(ConnectionThread::start).collect::<io::Result<_>>().expect("two threads"));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
        let address = listener.local_addr().expect("an address");
        let (mut connections, mut peers) = (JoinSet::new(), Vec::new());
        let served: Arc<Mutex<Vec<String>>> = Arc::default();
        for _ in 0..4 {
            peers.push(TcpStream::connect(address).await.expect("a connection"));
            let (stream, _) = listener.accept().await.expect("accepted");
            let served = Arc::clone(&served);
            let serve = |mut stream: TcpStream| async move {
                let mut byte = [0];
                while stream.read_exact(&mut byte).await.is_ok() {
                    let name = thread::current().name().unwrap_or_default().to_owned();
                    served.lock().expect("no panic").push(name);
                }
            };
            threads.spawn(&mut connections, stream, serve).expect("spawned");
        }
        for peer in &peers {
            for _ in 0..3 {
                peer.writable().await.expect("open");
                peer.try_write(b"x").expect("written");
            }
        }
        drop(peers);
        connections.join_all().await;
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        served.lock().expect("no panic").iter().for_each(|name| *counts.entry(name.clone()).or_default() += 1);
        assert_eq!(counts.into_iter().collect::<Vec<_>>(), [("http-0".to_owned(), 6), ("http-1".to_owned(), 6)]);
        assert!(
            threads.0.iter().all(|worker| worker.connections.load(Ordering::Relaxed) == 0),
            "every thread is idle again"
        );
    }

    #[test]
    fn dropping_the_threads_aborts_connections() {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let threads = ConnectionThreads::start().expect("threads");
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
            let mut peer = TcpStream::connect(listener.local_addr().expect("an address")).await.expect("a connection");
            let (stream, _) = listener.accept().await.expect("accepted");
            let mut connections = JoinSet::new();
            let serve = |stream: TcpStream| async move {
                let _held = stream;
                std::future::pending::<()>().await;
            };
            threads.spawn(&mut connections, stream, serve).expect("spawned");
            drop(threads);
            assert_eq!(peer.read(&mut [0]).await.expect("an end"), 0);
        });
    }
}
