//! A read-only replica that follows a database's stream and never claims it.

mod replica;

use crate::batch::{Boundary, Until};
use crate::bind::BindError;
use crate::engine::Layout;
use crate::replicator::connect::Remote;
use crate::replicator::{ConnectOptions, StreamError};
use crate::restore::RestoreProgress;
use crate::restore::source::{Rebuilt, Source};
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
    let (remote, layout) = (Remote::new(url, client)?, Layout::of(path));
    let incarnation = Source::open(&remote)?.found.head.incarnation;
    let replica = Replica::open(&**disk, &layout, incarnation)?;
    // Retries happen here, where they are reported.
    let impatient = remote.clone().until(Some(Instant::now()));
    let run = |report: &mut dyn FnMut(Event)| -> Result<Infallible, StreamError> {
        let mut source = Source::open(&remote)?;
        let Rebuilt { mut restoring, mut reader } =
            source.rebuild(disk, &layout.snapshot_copy(), Until::END, &mut |at| report(Event::Loading(at)))?;
        if source.found.head.incarnation != incarnation {
            return Err(StreamError::Replaced { url: remote.url() });
        }
        let (mut applied, mut caught_up) = (0, true);
        loop {
            if reader.lsn() > applied {
                replica.update(&mut restoring).map_err(BindError::io(&layout))?;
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
                incarnation: Some(incarnation),
                wait_ms: Some(LONG_POLL_MS),
            };
            caught_up = match impatient.request(|| remote.stream.read(&request).1) {
                Err(error) if is_temporary(&error) => {
                    report(Event::Retrying(error));
                    true
                }
                piece => {
                    let piece = piece?;
                    source.push(&mut reader, &piece.body, &mut restoring)?;
                    piece.up_to_date
                }
            };
        }
    };
    loop {
        match run(report) {
            Err(error) if is_temporary(&error) || matches!(error, StreamError::Retained { .. }) => {
                report(Event::Retrying(error))
            }
            Err(error) => return Err(error),
        }
        std::thread::sleep(PAUSE);
    }
}

fn is_temporary(error: &StreamError) -> bool {
    matches!(error.code(), "unreachable" | "unavailable")
}
