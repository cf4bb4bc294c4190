//! Keeps a read-only replica of a database up to date from its stream. It never writes to the stream.
//!
//! Commits are applied to a private working copy first, and the changed pages are then copied to the replica's file.

mod position;
mod replica;

use crate::formats::batch::{Boundary, StreamReader, Until};
use crate::local::bind::BindError;
use crate::local::engine::Layout;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::{ConnectOptions, StreamError};
use crate::remote::restore::RestoreProgress;
use crate::remote::restore::source::{Rebuilt, Source};
use highwater_base::Incarnation;
use highwater_client::code::{Class, Coded as _};
use highwater_client::{From, Read};
use highwater_disk::Disk;
use replica::Replica;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Shorter than the client's timeout.
const LONG_POLL_MS: u64 = 5_000;
/// Between updates, so that readers get the lock, and between retries.
const PAUSE: Duration = Duration::from_millis(200);

/// What [`follow`] reports.
#[derive(Debug)]
pub enum Event {
    /// The database is being downloaded.
    Loading(RestoreProgress),
    /// Readers now see this commit.
    Applied(Boundary),
    /// The server is unavailable, and the request will be repeated.
    Retrying(StreamError),
}

/// Keeps the SQLite file at `path` equal to the stream at `url`. Stock SQLite can read it meanwhile.
/// # Errors
/// Returns only for an error that waiting does not fix.
pub fn follow(
    disk: &Arc<dyn Disk>,
    url: &str,
    path: &Path,
    client: ConnectOptions,
    report: &mut dyn FnMut(Event),
) -> Result<Infallible, StreamError> {
    follow_with(disk, url, path, client, report, &mut |_| ())
}

/// Like [`follow`]. If a server restore lost commits that the replica may hold, `kept` gets the path of a copy of it.
/// # Errors
/// As [`follow`].
pub fn follow_with(
    disk: &Arc<dyn Disk>,
    url: &str,
    path: &Path,
    client: ConnectOptions,
    report: &mut dyn FnMut(Event),
    kept: &mut dyn FnMut(&Path),
) -> Result<Infallible, StreamError> {
    let remote = RemoteStream::new(url, client)?;
    let layout = Layout::of(path);
    let head = Source::open(&remote)?.found.head;
    let replica = Replica::open(disk, &layout, &remote.url(), &head)?;
    let mut follower = Follower { disk, layout: &layout, remote: &remote, replica, incarnation: head.incarnation };
    loop {
        let Err(error) = follower.run(report, kept);
        if !is_temporary(&error) && !matches!(error, StreamError::Retained { .. }) && !follower.was_restored() {
            return Err(error);
        }
        report(Event::Retrying(error));
        std::thread::sleep(PAUSE.max(remote.requested_pause()));
    }
}

struct Follower<'a> {
    disk: &'a Arc<dyn Disk>,
    layout: &'a Layout,
    remote: &'a RemoteStream,
    replica: Replica<'a>,
    incarnation: Incarnation,
}

impl Follower<'_> {
    fn run(&mut self, report: &mut dyn FnMut(Event), kept: &mut dyn FnMut(&Path)) -> Result<Infallible, StreamError> {
        let mut source = Source::open(self.remote)?;
        let head = source.found.head.clone();
        if head.incarnation != self.incarnation && head.previous.is_none() {
            return Err(StreamError::Replaced { url: self.remote.url() });
        }
        self.incarnation = head.incarnation;
        let Rebuilt { mut restoring, mut reader } = match self.replica.resume(&head)? {
            Some((restoring, boundary)) => Rebuilt { restoring, reader: StreamReader::resume(boundary, Until::END) },
            None => {
                if let Some(copy) = self.replica.keep_if_ahead(&head).map_err(BindError::io(self.layout))? {
                    kept(&copy);
                }
                let mut progress = |at| report(Event::Loading(at));
                source.rebuild(self.disk, &self.layout.snapshot_copy(), Until::END, &mut progress)?
            }
        };
        if source.found.head.incarnation != self.incarnation {
            return Err(StreamError::Replaced { url: self.remote.url() });
        }
        // Retries happen here, where they are reported.
        let without_retries = self.remote.clone().until(Some(Instant::now()));
        let mut applied = 0;
        let mut caught_up = false;
        loop {
            if reader.lsn() > applied {
                let updated = self.replica.update(&mut restoring, self.incarnation, reader.boundary());
                updated.map_err(BindError::io(self.layout))?;
                applied = reader.lsn();
                report(Event::Applied(reader.boundary()));
            }
            if caught_up {
                std::thread::sleep(PAUSE);
            }
            let request = Read {
                from: From::At(reader.next()),
                bytes_max: None,
                leader: false,
                incarnation: Some(self.incarnation),
                wait_ms: Some(LONG_POLL_MS),
            };
            caught_up = match without_retries.request(|| self.remote.stream.read(&request).1) {
                Err(error) if is_temporary(&error) => {
                    report(Event::Retrying(error));
                    true
                }
                chunk => {
                    let chunk = chunk?;
                    source.push(&mut reader, &chunk.body, &mut restoring)?;
                    chunk.up_to_date
                }
            };
        }
    }

    /// Whether the server was restored from a backup since the follower last looked.
    fn was_restored(&self) -> bool {
        let head = self.remote.find().ok().flatten().map(|found| found.head);
        head.is_some_and(|head| head.incarnation != self.incarnation && head.previous.is_some())
    }
}

fn is_temporary(error: &StreamError) -> bool {
    error.class() == Class::Outage
}
