//! What the server knows of a protected directory as a whole: which start came last, and that its captures are alive.
//!
//! A start claims only the databases that exist, so those cannot fence a machine that goes on to create others. Each
//! start therefore also appends a line to a small stream (`docs/formats/capture.md`).

use super::catalog_stream::CatalogStream;
use super::context::{CaptureError, Options};
use super::run::handle::Capture;
use crate::remote::handover::copies;
use crate::remote::replicator::connect::{RemoteStream, StreamInfo};
use crate::sys::guard::lock;
use highwater_api::copies::{Exchange, REPORTS_MAX};
use highwater_base::{Incarnation, Offset};
use highwater_client::{Append, Written};
use serde::{Deserialize, Serialize};
use std::sync::Mutex;
use std::time::{Duration, Instant};

pub(super) const CONTENT_TYPE: &str = "application/vnd.highwater.directory.v1";
/// A claim is rejected if an earlier attempt, or another start, has come first.
const CLAIMS_MAX: u32 = 3;
/// A server that hangs delays the end of a capture by this much.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// What this process knows of the stream's end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The server was down at the start.
    Unknown,
    Missing,
    At(Incarnation, Offset),
    /// The stream ended there, and has been missing since. It may come back, as a mount does.
    Lost(Incarnation, Offset),
}

impl End {
    /// Another application's stream of that name counts as missing.
    fn of(found: Option<StreamInfo>) -> Self {
        let head = found.map(|found| found.head).filter(|head| head.content_type == CONTENT_TYPE);
        head.map_or(Self::Missing, |head| Self::At(head.incarnation, head.next))
    }

    /// Whether a start has followed. Another incarnation shows only that the stream was deleted or restored.
    fn is_overtaken_by(self, now: Self) -> bool {
        match (self, now) {
            (Self::At(incarnation, end), Self::At(other, later)) => incarnation == other && later > end,
            (Self::Lost(incarnation, end), Self::At(other, later)) if incarnation == other => later > end,
            (Self::Missing | Self::Lost(..), Self::At(_, later)) => later > Offset(0),
            _ => false,
        }
    }
}

/// Where the line of a start ends in its directory's stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartLine {
    incarnation: u64,
    /// A later start has a higher one.
    pub offset: u64,
}

/// The stream of a directory's starts.
pub struct DirectoryStream {
    remote: RemoteStream,
    reporter: RemoteStream,
    timeout: Duration,
    known: Mutex<End>,
}

impl DirectoryStream {
    /// Follows the URL of the directory.
    pub const SUFFIX: &str = "/.protect";
    /// How often [`Self::report`] must be called.
    pub const REPORT_INTERVAL: Duration = Duration::from_millis(copies::INTERVAL_MS);

    /// Sends no request.
    /// # Errors
    /// The URL or the client's settings are invalid.
    pub fn new(url: &str, options: &Options) -> Result<Self, CaptureError> {
        let url = format!("{}{}", url.trim_end_matches('/'), Self::SUFFIX);
        let remote = RemoteStream::new(&url, options.client())?;
        let mut quick = options.client();
        quick.client.patience = REPORT_TIMEOUT;
        let reporter = RemoteStream::new(&url, quick)?.until(Some(Instant::now()));
        Ok(Self { remote, reporter, timeout: options.timeout, known: Mutex::new(End::Unknown) })
    }

    /// Whether a directory was protected at `url`, and no database is there.
    /// # Errors
    /// The server did not say.
    pub fn exists(url: &str, options: &Options) -> Result<bool, CaptureError> {
        let stream = Self::new(url, options)?;
        Ok(stream.end(options.timeout)? != End::Missing
            && CatalogStream::new(url, options)?.is_catalog()? != Some(false))
    }

    /// Reads the stream's end, which saves a claim in the next moment from reading it. The claim reports a failure.
    pub fn read_ahead(&self) {
        drop(self.end(Duration::ZERO));
    }

    /// Fences every earlier start.
    /// # Errors
    /// The server did not record it.
    pub fn claim(&self) -> Result<(), CaptureError> {
        let remote = self.remote_for(self.timeout);
        remote.request(|| remote.stream.create(CONTENT_TYPE, None, false).1)?;
        let line = serde_json::json!({ "host": copies::host_name() }).to_string() + "\n";
        let mut result = Ok(());
        // A bucket appends at whatever end it finds, so the one that was read a moment ago will do.
        let mut recent = remote.recent().map(|found| End::of(Some(found)));
        for _ in 0..CLAIMS_MAX {
            let End::At(incarnation, end) = recent.take().map_or_else(|| self.end(self.timeout), Ok)? else { continue };
            let (body, id) = (line.as_bytes(), Some(incarnation));
            let append = Append { body, content_type: CONTENT_TYPE, incarnation: id, key: None, close: false };
            // The server then rejects an attempt that arrives late, which would look like another start.
            let order = format!("{:020}", end.0);
            match remote.request(|| remote.stream.append_in_order(&append, Some(&order)).1) {
                Ok(Written::Appended { next, .. }) => {
                    *lock(&self.known) = End::At(incarnation, next);
                    return Ok(());
                }
                other => result = other.map(drop),
            }
        }
        Ok(result?)
    }

    /// The last line that is known not to be a later start's.
    #[must_use]
    pub fn own_line(&self) -> Option<StartLine> {
        let End::At(incarnation, end) = *lock(&self.known) else { return None };
        Some(StartLine { incarnation: incarnation.get(), offset: end.0 })
    }

    /// Takes the line of this disk's last start for this one's, which has made no claim.
    pub fn continue_after(&self, line: StartLine) {
        if let Some(incarnation) = Incarnation::new(line.incarnation) {
            *lock(&self.known) = End::At(incarnation, Offset(line.offset));
        }
    }

    /// Whether another start has followed this one. Without a claim or an [earlier line](Self::continue_after), that
    /// counts from the first response on: a late claim would fence a machine that has started since.
    /// # Errors
    /// The server did not respond within `timeout`.
    pub fn is_taken_over(&self, timeout: Duration) -> Result<bool, CaptureError> {
        let before = *lock(&self.known);
        let now = self.end(timeout)?;
        if before.is_overtaken_by(now) {
            return Ok(true);
        }
        // A response that was delayed must not replace a later one.
        let mut known = lock(&self.known);
        if *known == before {
            *known = match (before, now) {
                (End::At(incarnation, end) | End::Lost(incarnation, end), End::Missing) => End::Lost(incarnation, end),
                _ => now,
            };
        }
        Ok(false)
    }

    /// Reports all these databases at once, so that the server misses them as soon as it would miss one.
    pub fn report<'a>(&self, captures: impl Iterator<Item = &'a Capture>) {
        let mirrors = captures.filter_map(|capture| capture.shared.mirror.get());
        let reports = Vec::from_iter(mirrors.map(|mirror| mirror.owner.joint_report()));
        for reports in reports.chunks(REPORTS_MAX) {
            let exchange = Exchange { host: copies::host_name(), reports: reports.to_vec(), ..Exchange::default() };
            // The server allows for a missed report.
            drop(copies::exchange(&self.reporter, &exchange));
        }
    }

    fn remote_for(&self, timeout: Duration) -> RemoteStream {
        self.remote.clone().until(Instant::now().checked_add(timeout))
    }

    fn end(&self, timeout: Duration) -> Result<End, CaptureError> {
        Ok(End::of(self.remote_for(timeout).find()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::random::SplitMix;

    #[test]
    fn only_a_later_start_fences() {
        let at = |seed, end| End::At(Incarnation::issue(&mut SplitMix::new(seed)), Offset(end));
        let lost = |end| End::Lost(Incarnation::issue(&mut SplitMix::new(1)), Offset(end));
        for (before, now) in
            [(at(1, 10), at(1, 20)), (lost(10), at(1, 20)), (lost(10), at(2, 10)), (End::Missing, at(1, 10))]
        {
            assert!(before.is_overtaken_by(now), "{before:?}, {now:?}");
        }
        for before in [End::Unknown, lost(20), at(1, 20), at(2, 10)] {
            assert!(!before.is_overtaken_by(at(1, 20)) && !before.is_overtaken_by(End::Missing), "{before:?}");
        }
    }
}
