//! Sends outbox messages to the queues of the server that holds the database's stream.

use super::table::Request;
use crate::local::engine::Engine;
use crate::local::outbox::machine::{Cause, Machine, cause};
use crate::remote::branch::split_url;
use crate::remote::replicator::ConnectOptions;
use highwater_api::messages::{SentBatch, UNDONE_HEADER};
use highwater_api::problem::Kind;
use highwater_client::queue::{self, QueueError, Queues};
use highwater_client::{Options, Stream, StreamUrl};
use std::time::Duration;

/// Time without progress after which a request fails. The server's own timeout for a spool is half of this.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The options for a new client.
pub(crate) type ClientOptions = Box<dyn Fn() -> Options + Send + Sync>;

#[derive(Default)]
pub(super) struct Sender {
    /// A connection, and the stream URL for which it was opened.
    connection: Option<(String, Queues)>,
}

impl Sender {
    pub fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Makes one attempt at a request of `count` messages. The machine decides when to retry.
    /// Returns the lag of the server's off-site backup in milliseconds, if it has one.
    pub fn send(
        &mut self,
        engine: &Engine,
        options: &dyn Fn() -> ConnectOptions,
        queue: &str,
        request: &Request,
        count: usize,
        checks_history: bool,
    ) -> Result<Option<u64>, Cause> {
        let url = engine.binding().url;
        let queues = match self.connection.take() {
            Some((connected_to, queues)) if connected_to == url => queues,
            _ => connect(engine, options(), &url)?,
        };
        if checks_history && let Err(cause) = check_history(engine, &queues, &url) {
            self.connection = Some((url, queues));
            return Err(cause);
        }
        let undone = request.undone.clone().map(|ranges| (UNDONE_HEADER, ranges));
        let response = queues.post_once_with(&queue::path(queue, "/messages/batch"), &request.body, undone);
        // A new client reads the token file again.
        if !matches!(&response, Err(QueueError::Rejected(problem)) if problem.status == 401) {
            self.connection = Some((url, queues));
        }
        match response.map(serde_json::from_value::<SentBatch>) {
            Ok(Ok(sent)) if sent.ids.len() == count => Ok(sent.offsite_lag_ms),
            Ok(_) => Err(cause("unconfirmed", "the response is not from Highwater's queue API", false)),
            Err(QueueError::Rejected(problem)) => {
                let rejected =
                    problem.status < 500 && problem.status != 408 && problem.code != Kind::RateLimited.name();
                Err(cause(&problem.code, &problem.detail, rejected))
            }
            Err(QueueError::NotSent(text)) => Err(cause("unreachable", &text, false)),
            Err(QueueError::Unconfirmed(text)) => Err(cause("unconfirmed", &text, false)),
        }
    }
}

fn check_history(engine: &Engine, queues: &Queues, url: &str) -> Result<(), Cause> {
    let url = StreamUrl::parse(url).map_err(|error| cause("url", &error.to_string(), true))?;
    let answer = Stream::new(queues.client().clone(), url).head().1.answer;
    Machine::check_history(&answer, engine.binding().incarnation)
}

fn connect(engine: &Engine, mut options: ConnectOptions, url: &str) -> Result<Queues, Cause> {
    options.client.patience = REQUEST_TIMEOUT;
    let client = options.or_remembered(engine.disk(), engine.layout()).and_then(ConnectOptions::connect);
    let client = client.map_err(|error| cause(error.code(), &error.to_string(), true))?;
    let (server, _) = split_url(url);
    Ok(Queues::new(client.with_cluster_id(&engine.binding().cluster_id), server))
}
