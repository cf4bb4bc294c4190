//! One reusable timer per connection for request head timeouts.
//!
//! HTTP/1 gives every head its own deadline. Registering and cancelling a runtime timer takes a shared lock and costs
//! more than the rest of a small request's waiting, and almost none fires. A connection therefore keeps one timer, and
//! resets it only when it fires for an earlier head.

use highwater_base::Lock as _;
use hyper::rt::{Sleep, Timer};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

/// A connection's timer.
type SharedSleep = Arc<Mutex<Option<Pin<Box<tokio::time::Sleep>>>>>;

/// A connection's timer. Only one deadline is active at a time.
#[derive(Debug, Clone, Default)]
pub(crate) struct HeadTimer(SharedSleep);

impl Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(Deadline { shared: Arc::clone(&self.0), at: deadline.into() })
    }

    fn reset(&self, sleep: &mut Pin<Box<dyn Sleep>>, deadline: Instant) {
        *sleep = self.sleep_until(deadline);
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into()
    }
}

/// One head's deadline. Dropping it leaves the timer running.
struct Deadline {
    shared: SharedSleep,
    at: tokio::time::Instant,
}

impl Future for Deadline {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut shared = self.shared.locked();
        let timer = shared.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(self.at)));
        if timer.deadline() > self.at {
            timer.as_mut().reset(self.at);
        }
        loop {
            ready!(timer.as_mut().poll(cx));
            if timer.deadline() >= self.at {
                return Poll::Ready(());
            }
            // The timer fired for an earlier head, which arrived in time.
            timer.as_mut().reset(self.at);
        }
    }
}

impl Sleep for Deadline {}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    const HEAD: Duration = Duration::from_millis(40);

    #[tokio::test]
    async fn each_head_gets_its_full_timeout() {
        let timer = HeadTimer::default();
        let begun = Instant::now();
        let mut first = timer.sleep(HEAD);
        assert!(futures_poll(&mut first).await.is_pending());
        drop(first);
        tokio::time::sleep(HEAD / 2).await;
        timer.sleep(HEAD).await;
        assert!(begun.elapsed() >= HEAD / 2 + HEAD, "the second head should not inherit the first deadline");
        timer.sleep(HEAD).await;
        assert!(begun.elapsed() >= HEAD / 2 + HEAD * 2, "the third head should get a full timeout too");
    }

    #[tokio::test]
    async fn earlier_deadline_resets_the_timer() {
        let timer = HeadTimer::default();
        let mut late = timer.sleep(Duration::from_secs(3_600));
        assert!(futures_poll(&mut late).await.is_pending());
        drop(late);
        timer.sleep(HEAD).await;
    }

    async fn futures_poll(sleep: &mut Pin<Box<dyn Sleep>>) -> Poll<()> {
        std::future::poll_fn(|cx| Poll::Ready(sleep.as_mut().poll(cx))).await
    }
}
