//! Decides which application may claim a URL, and keeps the URL's record of its writer.
//!
//! The record guards against mistakes. Fencing never depends on it.

mod guard;
mod nested;

pub(crate) use guard::Guard;
pub use nested::{Owner, owners_below};

use crate::config::Contact;
use crate::error::{Error, Result};
use highwater_base::Lock as _;
use highwater_client::exchange::PROGRESS_TIMEOUT;
use highwater_sqlite::capture::{DirectoryStream, Options, WriterRecord, WriterStream, host_name, key_flag, quoted};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// How long a request may hang if the run can go on without it.
const QUICK_PATIENCE: Duration = Duration::from_secs(2);
/// A record that is older is read again before a claim, as after a long restore.
const FRESH: Duration = Duration::from_millis(500);

/// The stream of a URL's record.
/// # Errors
/// The URL or the client's settings are invalid.
pub fn record_at(url: &str, options: &Options) -> std::result::Result<WriterStream, Error> {
    Ok(WriterStream::new(url, options, PROGRESS_TIMEOUT)?)
}

/// A deployment's name, and the URL that carries it.
#[derive(Debug, Clone)]
struct Mark {
    url: String,
    deployment: String,
}

/// Without a mark, every start takes over.
fn admit(mark: Option<&Mark>, own: Option<&str>) -> Result<()> {
    let Some(Mark { url, deployment }) = mark.filter(|mark| Some(mark.deployment.as_str()) != own) else {
        return Ok(());
    };
    let (has, change) = match own {
        Some(name) => (format!("the name {name}"), quoted(name)),
        None => ("no name".to_owned(), "--clear".to_owned()),
    };
    Err(Error::WrongDeployment(format!(
        "{url} belongs to the deployment {deployment}, and this start has {has}, so it has claimed nothing. For a copy, \
         use another URL. If this is that deployment, add --deployment {}. To change the name, which lets this start \
         replace the running one, run `highwater db deployment {} {change}{}`",
        quoted(deployment),
        quoted(url),
        key_flag(url)
    )))
}

#[derive(Default)]
struct State {
    /// The record as it was last read, and when.
    seen: Option<(WriterRecord, Instant)>,
    /// Whether a protected directory above the URL may own its databases, until that is known.
    may_inherit: bool,
    inherited: Option<Mark>,
    /// The databases that this run is uploading for the first time.
    transfers: BTreeSet<String>,
    /// The URL has admitted this run, so its claims need no further check.
    has_entered: bool,
}

/// One run's right to the URL of a file or a directory.
pub(crate) struct Ownership {
    pub url: String,
    deployment: Option<String>,
    options: Options,
    contact: Contact,
    /// Held during requests, so that a directory's databases share one.
    state: Mutex<State>,
}

impl Ownership {
    pub fn new(url: &str, deployment: Option<String>, options: Options, contact: Contact) -> Self {
        Self { url: url.trim_end_matches('/').to_owned(), deployment, options, contact, state: Mutex::default() }
    }

    pub fn has_responded(&self) -> bool {
        self.contact == Contact::Responded
    }

    /// For requests that the run can do without. They are tried once.
    fn quick_stream(&self) -> Result<WriterStream> {
        let patience = if self.has_responded() { 5 * QUICK_PATIENCE } else { QUICK_PATIENCE };
        Ok(WriterStream::new(&self.url, &Options { timeout: Duration::ZERO, ..self.options.clone() }, patience)?)
    }

    /// Refuses a start with the wrong name before it does any work. Returns the record, or an empty one if that cannot be
    /// read: the claims then check. With `needs_stream`, the start cannot go on in an outage.
    pub fn check(&self, may_inherit: bool, needs_stream: bool) -> Result<WriterRecord> {
        let mut state = self.state.locked();
        state.may_inherit = may_inherit;
        if self.contact == Contact::Failed && !needs_stream {
            return Ok(WriterRecord::default());
        }
        let stream = if needs_stream { record_at(&self.url, &self.options) } else { self.quick_stream() };
        match stream.and_then(|stream| self.read(&mut state, &stream)) {
            Err(error @ Error::WrongDeployment(_)) => Err(error),
            Err(error) if error.is_outage() && needs_stream => Err(error),
            // The start itself reports a wrong URL or key.
            read => Ok(read.unwrap_or_default()),
        }
    }

    /// Reads the record, and fails unless it admits this run.
    fn read(&self, state: &mut State, stream: &WriterStream) -> Result<WriterRecord> {
        let record = stream.read()?;
        let own = record.deployment.clone().map(|deployment| Mark { url: self.url.clone(), deployment });
        if own.is_none() && state.may_inherit {
            state.inherited = self.mark_above()?;
            state.may_inherit = false;
        }
        admit(own.as_ref().or(state.inherited.as_ref()), self.deployment.as_deref())?;
        state.seen = Some((record.clone(), Instant::now()));
        Ok(record)
    }

    /// The mark of the nearest protected directory above, since a claim of one of its databases would fence it.
    fn mark_above(&self) -> Result<Option<Mark>> {
        for url in nested::urls_above(&self.url) {
            let record = match record_at(url, &self.options).and_then(|stream| Ok(stream.read()?)) {
                Ok(record) => record,
                Err(error) if error.is_outage() => return Err(error),
                // The key does not reach that far, or another key encrypts it.
                Err(_) => break,
            };
            if record != WriterRecord::default() && DirectoryStream::exists(url, &self.options)? {
                return Ok(record.deployment.map(|deployment| Mark { url: url.to_owned(), deployment }));
            }
        }
        Ok(None)
    }

    /// The host of the start before this one.
    pub fn earlier_host(&self) -> Option<String> {
        self.state.locked().seen.as_ref()?.0.host.clone()
    }

    pub fn begin_transfer(&self, name: &str) {
        self.state.locked().transfers.insert(name.to_owned());
    }

    /// Like [`Self::enter`], when every database is ready. An outage leaves it to the first claim.
    pub fn enter_at_start(&self) -> Result<()> {
        if self.state.locked().seen.is_none() {
            return Ok(());
        }
        self.enter().or_else(|error| if error.is_outage() { Ok(()) } else { Err(error) })
    }

    /// Must precede each claim: checks the mark, and records this run as the writer.
    pub fn enter(&self) -> Result<()> {
        let mut state = self.state.locked();
        if state.has_entered {
            return Ok(());
        }
        let stream = record_at(&self.url, &self.options)?;
        let fresh = state.seen.clone().filter(|(_, at)| at.elapsed() < FRESH);
        let before = match fresh.map_or_else(|| self.read(&mut state, &stream), |(record, _)| Ok(record)) {
            Ok(record) => record,
            Err(error) => return self.unless_optional(error, self.deployment.is_some()),
        };
        let mut record = before.clone();
        record.host = Some(host_name());
        record.transfers.clone_from(&state.transfers);
        if state.inherited.is_none() {
            record.deployment.clone_from(&self.deployment);
        }
        let written = if record == before { Ok(()) } else { stream.write(&record) };
        if let Err(error) = written {
            self.unless_optional(error.into(), record.deployment != before.deployment)?;
        }
        state.has_entered = true;
        Ok(())
    }

    /// A key may be limited to the database's own stream. That is an error only if the URL is to be marked.
    fn unless_optional(&self, error: Error, must_mark: bool) -> Result<()> {
        if error.is_outage() || matches!(error, Error::WrongDeployment(_)) {
            Err(error)
        } else if must_mark {
            Err(Error::Usage(format!("--deployment cannot mark {}: {error}", self.url)))
        } else {
            Ok(())
        }
    }

    /// For a start that has claimed nothing. The URL may be marked before the program creates its database.
    pub fn check_again_at_claim(&self) {
        let mut state = self.state.locked();
        state.has_entered = false;
        state.seen = None;
    }

    /// It does not wait for another thread's request.
    pub fn has_transfers(&self) -> bool {
        self.state.try_lock().is_ok_and(|state| state.has_entered && !state.transfers.is_empty())
    }

    /// Removes this run's transfers from the record, once none of them is `unsent`.
    pub fn end_transfers_except(&self, unsent: &BTreeSet<String>) {
        let transfers = self.state.locked().transfers.clone();
        if !transfers.is_disjoint(unsent) {
            return;
        }
        let removed = self.quick_stream().and_then(|stream| {
            let mut record = stream.read()?;
            if !record.transfers.is_disjoint(&transfers) {
                record.transfers.retain(|name| !transfers.contains(name));
                stream.write(&record)?;
            }
            Ok(())
        });
        // A name that stays refuses no start, as long as its database can be restored.
        if !removed.is_err_and(|error| error.is_outage()) {
            self.state.locked().transfers.clear();
        }
    }

    /// The host of the last start, which may have fenced this one.
    pub fn last_host(&self) -> Option<String> {
        self.quick_stream().ok()?.read().ok()?.host
    }
}
