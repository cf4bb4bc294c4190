//! Tests a waiting receive whose caller goes away.

use highwater_base::Lock as _;
use highwater_disk::{SimDisk, SystemClock, SystemRandom};
use highwater_node::{Handle, Node};
use highwater_queue::api::Receive;
use highwater_queue::{Batch, Message, Request, Response, Settings};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

const WAIT: Duration = Duration::from_secs(30);

/// Yields the attempt count of each received message.
type Receiving = Pin<Box<dyn Future<Output = Vec<u64>> + Send>>;

fn receive(handle: &Handle) -> Receiving {
    let handle = handle.clone();
    let receive = Receive { max: 1, wait_seconds: 20, lease_seconds: Some(3_600), ..Receive::default() };
    Box::pin(async move {
        match handle.queue("", "q", &Request::Receive(receive), WAIT).await.expect("served").response {
            Response::Messages(messages, _) => messages.iter().map(|message| message.attempts).collect(),
            other => panic!("{other:?}"),
        }
    })
}

/// Polls a new receive until the shard has this many waiting.
async fn park(handle: &Handle, waker: &Waker, waiting: u64) -> Receiving {
    let mut receiving = receive(handle);
    let began = Instant::now();
    while handle.status().live_reads < waiting {
        assert!(began.elapsed() < WAIT, "the receive did not reach the shard");
        assert!(receiving.as_mut().poll(&mut Context::from_waker(waker)).is_pending());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    receiving
}

#[derive(Default)]
struct CancelOnWake(Mutex<Option<Receiving>>);

impl Wake for CancelOnWake {
    fn wake(self: Arc<Self>) {
        let cancelled = self.0.locked().take();
        drop(cancelled);
    }
}

/// The shard leases both messages before it sends either reply. The first reply cancels the second receive in that gap.
#[tokio::test(flavor = "multi_thread")]
async fn undeliverable_reply_releases_its_lease() {
    let disk = Arc::new(SimDisk::new(1));
    let node = Node::open(crate::harness::config(), disk, Arc::new(SystemClock::new()), Box::new(SystemRandom));
    let node = node.expect("opens");
    let handle = node.handle();
    handle.create_spool("", "q", 1, 0).await.expect("created");
    handle.put_queue("", "q", "q", Settings::default(), WAIT).await.expect("created");
    let cancel = Arc::new(CancelOnWake::default());
    let first = park(&handle, &Waker::from(cancel.clone()), 1).await;
    let second = park(&handle, Waker::noop(), 2).await;
    *cancel.0.locked() = Some(second);

    let batch = Batch::new(vec![Message::default(), Message::default()]).expect("valid messages");
    handle.queue("", "q", &Request::Send(batch), WAIT).await.expect("sent");
    assert_eq!(receive(&handle).await, [1], "the cancelled receive should hold no message and count no attempt");
    assert_eq!(first.await, [1]);
}
