//! Sends outbox messages to the queues of the server that holds the database's stream.

use crate::branch::split_url;
use crate::engine::Engine;
use crate::outbox::machine::Cause;
use crate::replicator::ConnectOptions;
use highwater_client::Options;
use highwater_client::queue::{self, QueueError, Queues};
use std::time::Duration;

/// Time without progress after which a request fails. The server's own timeout for a spool is half of this.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Characters of an error that are kept for the status.
const ERROR_CHARS_MAX: usize = 400;

/// The options for a new client.
pub(crate) type ClientOptions = Box<dyn Fn() -> Options + Send + Sync>;

/// A connection, and the stream URL for which it was opened.
#[derive(Default)]
pub(super) struct Sender(Option<(String, Queues)>);

impl Sender {
    pub fn is_connected(&self) -> bool {
        self.0.is_some()
    }

    /// Makes one attempt at a request of `count` messages. The machine decides when to retry.
    /// Returns the lag of the server's off-site backup in milliseconds, if it has one.
    pub fn send(
        &mut self,
        engine: &Engine,
        options: &dyn Fn() -> ConnectOptions,
        queue: &str,
        request: &[u8],
        count: usize,
    ) -> Result<Option<u64>, Cause> {
        let url = engine.binding().url;
        let queues = match self.0.take() {
            Some((connected_to, queues)) if connected_to == url => queues,
            _ => connect(engine, options(), &url)?,
        };
        let response = queues.post_once(&queue::path(queue, "/messages/batch"), request);
        // A new client reads the token file again.
        if !matches!(&response, Err(QueueError::Rejected(problem)) if problem.status == 401) {
            self.0 = Some((url, queues));
        }
        match response {
            Ok(sent) if sent["ids"].as_array().is_some_and(|ids| ids.len() == count) => {
                Ok(sent["offsiteLagMs"].as_u64())
            }
            Ok(_) => Err(cause("unconfirmed", "the response is not from Highwater's queue API", false)),
            Err(QueueError::Rejected(problem)) => {
                let rejected = problem.status < 500 && problem.status != 408 && problem.code != "rate_limited";
                Err(cause(&problem.code, &problem.detail, rejected))
            }
            Err(QueueError::NotSent(text)) => Err(cause("unreachable", &text, false)),
            Err(QueueError::Unconfirmed(text)) => Err(cause("unconfirmed", &text, false)),
        }
    }
}

fn connect(engine: &Engine, mut options: ConnectOptions, url: &str) -> Result<Queues, Cause> {
    options.client.patience = REQUEST_TIMEOUT;
    let client = options.or_remembered(engine.disk(), engine.layout()).and_then(ConnectOptions::connect);
    let client = client.map_err(|error| cause(error.code(), &error.to_string(), true))?;
    let (server, _) = split_url(url);
    Ok(Queues::new(client.with_cluster_id(&engine.binding().cluster_id), server))
}

pub(super) fn cause(code: &str, text: &str, rejected: bool) -> Cause {
    let printable = |text: &str| text.chars().filter(|c| !c.is_control()).take(ERROR_CHARS_MAX).collect();
    Cause { code: printable(code), text: printable(text), rejected }
}
