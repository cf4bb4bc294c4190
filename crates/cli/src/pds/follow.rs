//! `highwater pds follow`: a firehose consumer that verifies every event.

mod output;
mod source;

use super::arguments::FollowArguments;
use crate::exit::{self, Status};
use anyhow::{Result, anyhow};
use bytes::Bytes;
use highwater_base::Clock as _;
use highwater_client::Options;
use highwater_client::websocket::{ConnectError, Message, WebSocket, WebSocketOptions};
use highwater_consumer::follower::{Follower, Input, Lacks, Options as Rules, Output, Source as _};
use highwater_disk::SystemClock;
use output::Counts;
use source::Server;
use std::time::{Duration, Instant};

/// The delay between connection attempts.
const PAUSE: Duration = Duration::from_secs(1);

/// The silence after which a ping is sent, and again after which the connection is dropped. Without a ping, an idle
/// stream looks like a dead one.
const PING_AFTER: Duration = Duration::from_secs(45);

/// A connection that ends sooner without a message counts as a failed attempt.
const STABLE_CONNECTION_MIN: Duration = Duration::from_secs(5);

/// The limit on unverified accounts named in the error.
const NAMED_MAX: usize = 10;

/// Follows the firehose until interrupted or until `--until` is reached.
pub fn run(arguments: &FollowArguments) -> Result<()> {
    let url = arguments.url.trim_end_matches('/');
    if !url.starts_with("http://") && !url.starts_with("https://") {
        return Err(exit::with(
            Status::Wrong,
            format!("{url} is not a server URL; use a form such as https://pds.example.com"),
        ));
    }
    let mut following = Session {
        arguments,
        url,
        source: Server::new(url)?,
        follower: Follower::new(Rules::default()),
        counts: Counts::default(),
        unreachable: None,
        has_connected: false,
    };
    let ended = following.follow();
    following.retry_unverified()?;
    following.final_result(ended)
}

/// Why a connection ended early.
enum Disconnect {
    /// Reconnecting may help.
    Again(anyhow::Error),
    /// Reconnecting will not help.
    Final(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for Disconnect {
    fn from(error: E) -> Self {
        Self::Again(error.into())
    }
}

/// The state of a running `follow` command.
struct Session<'a> {
    arguments: &'a FollowArguments,
    url: &'a str,
    source: Server,
    follower: Follower,
    counts: Counts,
    /// When the server became unreachable.
    unreachable: Option<Instant>,
    has_connected: bool,
}

impl Session<'_> {
    /// Reads the firehose, reconnecting as needed.
    fn follow(&mut self) -> Result<()> {
        loop {
            let (begun, before) = (Instant::now(), self.counts.messages);
            let ended = self.connect().and_then(|connection| self.read(connection));
            if self.counts.messages > before || begun.elapsed() >= STABLE_CONNECTION_MIN {
                self.unreachable = None;
            }
            match ended {
                Ok(()) => return Ok(()),
                Err(Disconnect::Final(error)) => return Err(error),
                Err(Disconnect::Again(error)) => self.report_failure(&error)?,
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Reports a connection failure, and fails once the timeout has passed.
    fn report_failure(&mut self, error: &anyhow::Error) -> Result<()> {
        let timeout_s = self.arguments.timeout_s;
        let Some(since) = self.unreachable else {
            self.unreachable = Some(Instant::now());
            let until = if timeout_s == 0 { "until interrupted".to_owned() } else { format!("for {timeout_s} s") };
            eprintln!("highwater: {error:#}; reconnecting every second, {until}");
            return Ok(());
        };
        if timeout_s > 0 && since.elapsed() >= Duration::from_secs(timeout_s) {
            let message = format!("{} was unreachable for {timeout_s} s: {error:#}", self.url);
            return Err(exit::with(Status::Later, message));
        }
        Ok(())
    }

    fn connect(&mut self) -> Result<WebSocket, Disconnect> {
        let socket = format!("{}/xrpc/com.atproto.sync.subscribeRepos", self.url);
        let cursor = self.follower.cursor().or(self.arguments.cursor);
        let target = cursor.map_or_else(|| socket.clone(), |cursor| format!("{socket}?cursor={cursor}"));
        let options = WebSocketOptions { ca_file: Options::from_environment().ca_file, ..WebSocketOptions::default() };
        let connection = WebSocket::connect(&target, &options).map_err(|error| {
            if let Some(mistake) = error.mistake().filter(|_| !self.has_connected) {
                return Disconnect::Final(crate::setup::error(self.url, mistake, &format!("{error}: {mistake}")));
            }
            let status = match &error {
                ConnectError::Refused { status: 404, .. } => Some(Status::NotFound),
                // Rate limits and proxy timeouts are transient.
                ConnectError::Refused { status: 408 | 429, .. } => None,
                ConnectError::Refused { status: 400..500, .. } => Some(Status::Failed),
                _ => None,
            };
            match status {
                Some(status) => Disconnect::Final(exit::with(status, format!("{}: {error}", self.url))),
                None => Disconnect::Again(anyhow!(error)),
            }
        })?;
        self.follower.follow(SystemClock::new().wall(), Input::Connected { cursor }, &mut self.source);
        self.has_connected = true;
        Ok(connection)
    }

    /// Reads one connection until `--until` is reached.
    fn read(&mut self, mut connection: WebSocket) -> Result<(), Disconnect> {
        let mut requested = false;
        loop {
            let read = connection.read(PING_AFTER)?;
            requested &= read.is_none();
            match read {
                Some(Message::Binary(bytes)) => self.message(bytes)?,
                Some(Message::Close { code, reason }) => {
                    return Err(anyhow!("the server closed the connection: {code} {reason}").into());
                }
                Some(_) => {}
                None if requested => {
                    return Err(anyhow!("the server sent nothing for {} s", 2 * PING_AFTER.as_secs()).into());
                }
                None => {
                    connection.ping()?;
                    requested = true;
                }
            }
            if self.arguments.until.is_some_and(|until| self.follower.cursor() >= Some(until)) {
                return Ok(());
            }
        }
    }

    fn message(&mut self, bytes: Bytes) -> Result<(), Disconnect> {
        self.counts.messages += 1;
        let refused = self.take(Input::Message(bytes))?;
        for did in self.source.missed() {
            let found = self.follower.unverified().find(|(other, _)| **other == did);
            if let Some((did, found)) = found {
                output::print_unverified(self.follower.cursor(), did, found, self.arguments.json)?;
            }
        }
        refused.map_or(Ok(()), |why| Err(Disconnect::Final(exit::with(Status::Failed, why))))
    }

    /// Feeds the follower and prints its findings. Returns the reason if the stream has ended permanently.
    fn take(&mut self, input: Input) -> Result<Option<String>> {
        let mut refused = None;
        for found in self.follower.follow(SystemClock::new().wall(), input, &mut self.source) {
            self.counts.violations += u64::from(matches!(found, Output::Violation { .. }));
            // A slow consumer can reconnect with its cursor, but a future cursor is permanent.
            if let Output::Refused(error) = &found
                && error.error == "FutureCursor"
            {
                refused = Some(format!("the server closed the firehose: {}", output::describe_error(error)));
            }
            output::print_result(&found, self.arguments.json)?;
        }
        self.counts.sequence = self.follower.cursor();
        Ok(refused)
    }

    /// Retries the keys and repositories that could not be fetched.
    fn retry_unverified(&mut self) -> Result<()> {
        self.source.forget();
        let open: Vec<_> = self.follower.unverified().map(|(did, found)| (did.clone(), found.lacks)).collect();
        for (did, lacks) in open {
            let input = match lacks {
                Lacks::Key => self.source.key(&did).map(|key| Input::Key { key: Some(key), did }),
                Lacks::Repository => self.source.repo(&did).map(|archive| Input::Repo { archive: Some(archive), did }),
            };
            if let Some(input) = input {
                self.take(input)?;
            }
        }
        Ok(())
    }

    /// Computes the final result. Violations take precedence over connection errors, and those over unverified events.
    fn final_result(&self, ended: Result<()>) -> Result<()> {
        let unverified: u64 = self.follower.unverified().map(|(_, found)| found.events).sum();
        if self.arguments.json {
            output::print_summary(&self.counts, unverified)?;
        }
        let accounts: Vec<String> = self
            .follower
            .unverified()
            .map(|(did, found)| format!("{}: {}", did.as_str(), output::describe_missing(found.lacks)))
            .collect();
        let left = accounts.len().saturating_sub(NAMED_MAX);
        let more = if left > 0 { format!("; and {left} more") } else { String::new() };
        let listed = accounts.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join("; ");
        let open = format!("{unverified} events of {} accounts were not verified: {listed}{more}", accounts.len());
        match (self.counts.violations, ended) {
            (0, Ok(())) if unverified == 0 => Ok(()),
            (0, Ok(())) => Err(exit::with(Status::Partly, open)),
            (0, Err(error)) if unverified == 0 => Err(error),
            (0, Err(error)) => {
                eprintln!("highwater: {open}");
                Err(error)
            }
            (broken, ended) => {
                if let Err(error) = ended {
                    eprintln!("highwater: {error:#}");
                }
                let open = if unverified > 0 { format!("; {open}") } else { String::new() };
                Err(exit::with(Status::Differs, format!("the server violated the protocol {broken} times{open}")))
            }
        }
    }
}
