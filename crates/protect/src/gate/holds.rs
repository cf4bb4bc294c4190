//! Holds responses until the commits before them are replicated.
//!
//! Responses are held in *rounds*. A round takes its tickets after each of its responses was read from the application,
//! so one check of the files, one sync and one round trip serve them all. With nothing pending, the event loop decides
//! the round itself. Otherwise one thread waits for the whole round.

use super::bypass::Bypass;
use super::warning::Warning;
use crate::captures::{Captures, View};
use crate::metrics::Waits;
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Once};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, spawn_blocking};

/// While rounds wait, the next one gathers responses for this time, doubled for each of them. So rounds overlap on a
/// slow link, and an outage takes few threads.
const GATHER_UNIT: Duration = Duration::from_millis(1);
/// Gathering takes at most this fraction of the timeout, because it postpones a reset.
const GATHER_TIMEOUT_DIVISOR: u32 = 10;
/// Only an upload that outlasts the timeout keeps this many rounds waiting.
const ROUNDS_MAX: usize = 32;

/// Sending releases the response. Dropping it resets the connection, so a round that fails in any way confirms nothing.
type Held = oneshot::Sender<()>;

pub(super) struct Holds {
    arrivals: mpsc::UnboundedSender<Held>,
    captures: Arc<Captures>,
    waits: Arc<Waits>,
    bypass: Option<Arc<Bypass>>,
    reset_warning: Warning,
}

impl Holds {
    /// `timeout` limits a wait without progress. It must be called on the event loop.
    pub fn start(captures: Arc<Captures>, waits: Arc<Waits>, timeout: Duration, max_wait: Option<Duration>) -> Self {
        let bypass = max_wait.map(|limit| Bypass::new(limit, captures.clone(), waits.clone(), timeout));
        let (arrivals, arrived) = mpsc::unbounded_channel();
        tokio::spawn(run_rounds(arrived, captures.clone(), timeout));
        Self { arrivals, captures, waits, bypass, reset_warning: Warning::default() }
    }

    /// Waits until every commit that precedes this call is replicated, or `--gate-max-wait` lets the response pass.
    pub async fn hold(&self) -> io::Result<()> {
        let mut wait = self.waits.begin();
        let join_round = || {
            let (held, released) = oneshot::channel();
            drop(self.arrivals.send(held));
            released
        };
        let may_pass = match &self.bypass {
            // Boxed, so that a connection that holds nothing stays small.
            Some(bypass) => Box::pin(bypass.hold(join_round)).await,
            None => join_round().await.is_ok(),
        };
        if may_pass {
            return Ok(());
        }
        wait.is_reset = true;
        let View { has_ended, failure, .. } = self.captures.view();
        self.reset_warning.print(if has_ended && failure.is_none() {
            "resets connections, because the run is ending"
        } else {
            "resets connections, because commits are not being replicated; see docs/databases/outage.md"
        });
        Err(ErrorKind::TimedOut.into())
    }
}

/// This task runs after the connections that were ready before it, so a round has all of their responses.
async fn run_rounds(mut arrived: mpsc::UnboundedReceiver<Held>, captures: Arc<Captures>, timeout: Duration) {
    let mut waiting = JoinSet::new();
    while let Some(first) = arrived.recv().await {
        while waiting.try_join_next().is_some() {}
        if waiting.len() >= ROUNDS_MAX {
            waiting.join_next().await;
        } else if !waiting.is_empty() {
            let gather = gather_time(waiting.len(), timeout);
            drop(tokio::time::timeout(gather, waiting.join_next()).await);
        }
        // The round is complete before any ticket is taken. A later response may follow a later commit.
        let mut round = vec![first];
        round.extend(std::iter::from_fn(|| arrived.try_recv().ok()));
        if waiting.is_empty() && has_nothing_pending(&captures) {
            release(round, &captures);
        } else {
            waiting.spawn(wait_and_release(round, captures.clone(), timeout));
        }
    }
}

fn gather_time(waiting_rounds: usize, timeout: Duration) -> Duration {
    let doublings = 2_u32.saturating_pow(waiting_rounds as u32);
    (GATHER_UNIT * doublings).min(timeout / GATHER_TIMEOUT_DIVISOR)
}

/// A panic must not end the task that every later response needs.
fn has_nothing_pending(captures: &Captures) -> bool {
    catch_unwind(AssertUnwindSafe(|| captures.has_nothing_pending())).unwrap_or(false)
}

async fn wait_and_release(round: Vec<Held>, captures: Arc<Captures>, timeout: Duration) {
    let awaited = captures.clone();
    if let Ok(true) = spawn_blocking(move || awaited.await_replication(timeout)).await {
        release(round, &captures);
    }
}

fn release(round: Vec<Held>, captures: &Captures) {
    static NO_DATABASE: Once = Once::new();
    if !NO_DATABASE.is_completed() && captures.is_empty() && captures.files.is_none() {
        let text = "database_missing: the program responds, but the directory has no database yet; check its path";
        NO_DATABASE.call_once(|| log!("{text}"));
    }
    for held in round {
        // Its client may be gone.
        _ = held.send(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_never_takes_the_last_round() {
        for timeout in [1, 30, 3_600].map(Duration::from_secs) {
            let until_the_limit: Duration = (1..ROUNDS_MAX).map(|rounds| gather_time(rounds, timeout)).sum();
            assert!(until_the_limit >= timeout, "{timeout:?}");
        }
    }
}
