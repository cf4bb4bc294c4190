//! Decides which application may claim a URL, and keeps the URL's record of its writer.
//!
//! The record guards against mistakes. Fencing never depends on it.

mod guard;
mod nested;

pub(crate) use guard::Guard;
pub(crate) use nested::urls_above;
pub use nested::{Owner, owners_below};

use crate::config::{Catalog, Contact, Listing};
use crate::error::{Error, Result};
use highwater_base::Lock as _;
use highwater_client::backend::Remote;
use highwater_client::code::{Code, Coded as _};
use highwater_client::exchange::PROGRESS_TIMEOUT;
use highwater_sqlite::capture::{
    DirectoryStream, Options, RollbackRecord, StreamEnd, WriterRecord, WriterStream, host_name, key_flag, quoted,
};
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

/// How long a request may hang if the run can go on without it.
const QUICK_TIMEOUT: Duration = Duration::from_secs(2);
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

/// Whether the URL's databases may be those of a protected directory above it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Nesting {
    /// A single file may belong to such a directory.
    File,
    /// The URL has streams, but no directory has claimed it. An interrupted start here may also have created them.
    NewDirectory,
    /// The URL's record says whether its databases are.
    #[default]
    Settled,
}

#[derive(Default)]
struct State {
    /// The record as it was last read, and when.
    seen: Option<(WriterRecord, Instant)>,
    nesting: Nesting,
    /// A protected directory above owns its databases too. `None` until that has been looked up.
    is_part: Option<bool>,
    inherited: Option<Mark>,
    /// The databases that this run is uploading for the first time.
    transfers: BTreeSet<String>,
    /// Those that the record had when the start decided what it runs on. `None` if a directory had members by then.
    earlier_transfers: Option<BTreeSet<String>>,
    /// Replaces the record's `rollback`.
    adoption: Option<RollbackRecord>,
    /// The URL has admitted this run, so its claims need no further check.
    has_entered: bool,
    has_database: bool,
}

impl State {
    /// Whether the run has begun without a database, and so must not displace a first upload that it has not seen.
    fn is_empty(&self) -> bool {
        !self.has_database && self.earlier_transfers.is_some()
    }

    fn is_overtaken(&self, record: &WriterRecord) -> bool {
        self.is_empty() && self.earlier_transfers.as_ref().is_some_and(|earlier| !record.transfers.is_subset(earlier))
    }
}

/// What a start has read beside its probe. It reads again whatever is missing here.
#[derive(Default)]
pub(crate) struct ReadAhead {
    /// With the time of the read.
    record: OnceLock<(WriterRecord, Instant)>,
    directory_above: OnceLock<Option<(String, WriterRecord)>>,
    pub has_litestream_replica: OnceLock<bool>,
    /// Only a directory's first look uses it. The one after its claim must find what was created since.
    pub listing: Mutex<Option<Listing>>,
}

impl ReadAhead {
    /// Whether an earlier start is recorded. Its record then says whether the URL is part of another directory.
    pub fn shows_earlier_start(&self) -> bool {
        self.record.get().is_some_and(|(record, _)| record.host.is_some())
    }
}

/// One run's right to the URL of a file or a directory.
pub(crate) struct Ownership {
    pub url: String,
    remote: Remote,
    deployment: Option<String>,
    options: Options,
    pub contact: Contact,
    /// The path of a protected directory, for its record.
    pub directory: OnceLock<String>,
    /// During a start with `--gate-max-wait`: the first request has timed out, and no later one has had a response.
    pub has_hung: AtomicBool,
    pub ahead: ReadAhead,
    /// The stream of a directory's starts, once this one has ended.
    pub starts: OnceLock<Arc<DirectoryStream>>,
    /// The renames that an earlier run has seen, if an outage has kept this start from recording them.
    pub unrecorded_renames: Mutex<Vec<(String, StreamEnd)>>,
    /// Held during requests, so that a directory's databases share one.
    state: Mutex<State>,
}

impl Ownership {
    pub fn new(url: &str, deployment: Option<String>, options: Options, contact: Contact) -> Self {
        Self {
            url: url.trim_end_matches('/').to_owned(),
            remote: Remote::of(url),
            deployment,
            options,
            contact,
            has_hung: false.into(),
            ahead: ReadAhead::default(),
            starts: OnceLock::new(),
            unrecorded_renames: Mutex::default(),
            directory: OnceLock::new(),
            state: Mutex::default(),
        }
    }

    pub fn has_responded(&self) -> bool {
        self.contact == Contact::Responded
    }

    /// Whether an outage has kept the start from checking its encryption key, and no claim has done so since.
    fn may_have_wrong_key(&self) -> bool {
        let is_unchecked = self.contact == Contact::Failed && !self.remote.transport.has_server;
        is_unchecked && !self.state.try_lock().is_ok_and(|state| state.has_entered)
    }

    /// For requests that the run can do without. They are tried once.
    fn quick_stream(&self) -> Result<WriterStream> {
        self.stream_retrying_for(Duration::ZERO)
    }

    fn stream_retrying_for(&self, timeout: Duration) -> Result<WriterStream> {
        let request_timeout = if self.has_responded() { 5 * QUICK_TIMEOUT } else { QUICK_TIMEOUT };
        Ok(WriterStream::new(&self.url, &Options { timeout, ..self.options.clone() }, request_timeout)?)
    }

    pub fn read_record_ahead(&self) {
        if let Ok(record) = self.quick_stream().and_then(|stream| Ok(stream.read()?)) {
            self.ahead.record.get_or_init(|| (record, Instant::now()));
        }
    }

    pub fn read_above_ahead(&self, options: &Options) {
        if let Ok(above) = self.directory_above(options) {
            self.ahead.directory_above.get_or_init(|| above);
        }
    }

    /// Refuses a start with the wrong name before it does any work. Returns the record, or an empty one if that cannot be
    /// read: the claims then check. With `needs_stream`, the start cannot go on in an outage.
    pub fn check(&self, catalog: &dyn Catalog, nesting: Nesting, needs_stream: bool) -> Result<WriterRecord> {
        let mut state = self.state.locked();
        state.nesting = nesting;
        if self.contact == Contact::Failed && !needs_stream {
            return Ok(WriterRecord::default());
        }
        let stream = if needs_stream { record_at(&self.url, &self.options) } else { self.quick_stream() };
        // The start itself reports a wrong URL.
        let Ok(stream) = stream else { return Ok(WriterRecord::default()) };
        let mut read = match self.ahead.record.get() {
            Some((record, at)) => self.admit_by(&mut state, record.clone(), *at),
            None => self.read(&mut state, &stream),
        };
        // A stream that has lost its root rejects every request.
        if read.as_ref().is_err_and(|error| error.kind() == Code::Rejected) && self.has_responded() {
            log!("warning: the record of the writer of {} is unusable, and with it any deployment's name", self.url);
            catalog.abandon_remains(&format!("{}{}", self.url, WriterStream::SUFFIX));
            read = self.read(&mut state, &stream);
        }
        match read {
            Ok(record) => {
                state.earlier_transfers = record.members.is_empty().then(|| record.transfers.clone());
                Ok(record)
            }
            Err(error) if error.is_outage() && !needs_stream => Ok(WriterRecord::default()),
            Err(error) => self.unless_unreadable(error).map(|()| WriterRecord::default()),
        }
    }

    /// A bucket's credentials cover the whole prefix, so a record that is refused there may well hold a mark.
    fn unless_unreadable(&self, error: Error) -> Result<()> {
        let may_hide_mark = error.kind() == Code::Forbidden && !self.remote.transport.has_server;
        self.unless_optional(error, may_hide_mark || self.deployment.is_some())
    }

    /// Reads the record, and fails unless it admits this run.
    fn read(&self, state: &mut State, stream: &WriterStream) -> Result<WriterRecord> {
        self.admit_by(state, stream.read()?, Instant::now())
    }

    fn admit_by(&self, state: &mut State, record: WriterRecord, read_at: Instant) -> Result<WriterRecord> {
        let own = record.deployment.clone().map(|deployment| Mark { url: self.url.clone(), deployment });
        let may_be_part = match state.nesting {
            Nesting::File => true,
            Nesting::NewDirectory if record.host.is_none() => true,
            Nesting::NewDirectory | Nesting::Settled => record.part,
        };
        if own.is_none() && may_be_part && state.is_part.is_none() {
            let above =
                self.ahead.directory_above.get().cloned().map_or_else(|| self.directory_above(&self.options), Ok)?;
            state.is_part = Some(above.is_some());
            state.inherited = above.and_then(|(url, record)| Some(Mark { url, deployment: record.deployment? }));
        }
        admit(own.as_ref().or(state.inherited.as_ref()), self.deployment.as_deref())?;
        state.seen = Some((record.clone(), read_at));
        Ok(record)
    }

    /// The nearest protected directory above, with its record. A claim of one of its databases would fence it.
    fn directory_above(&self, options: &Options) -> Result<Option<(String, WriterRecord)>> {
        for url in nested::urls_above(&self.url) {
            match nested::directory_at(url, options) {
                Ok(Some(record)) => return Ok(Some((url.to_owned(), record))),
                Ok(None) => {}
                Err(error) if error.is_outage() => return Err(error),
                // The key does not reach that far, or another key encrypts it.
                Err(_) => break,
            }
        }
        Ok(None)
    }

    /// Whether the command line names a single database that may belong to a protected directory above it.
    pub fn is_named_part(&self) -> bool {
        let state = self.state.locked();
        state.nesting == Nesting::File && state.is_part == Some(true)
    }

    /// The host of the start before this one, if that was another.
    pub fn earlier_host(&self) -> Option<String> {
        self.state.locked().seen.as_ref()?.0.host.clone().filter(|host| *host != host_name())
    }

    /// Notes a database that is ready to claim. With `is_transfer`, its stream has nothing of it yet.
    pub fn add_database(&self, name: &str, is_transfer: bool) {
        let mut state = self.state.locked();
        state.has_database = true;
        if is_transfer {
            state.transfers.insert(name.to_owned());
        }
    }

    /// Has [`Self::enter`] record this state of an adoption.
    pub fn set_adoption(&self, adoption: RollbackRecord) {
        self.state.locked().adoption = Some(adoption);
    }

    /// Like [`Self::enter`], when every database is ready. An outage leaves it to the first claim.
    pub fn enter_at_start(&self) -> Result<()> {
        let state = self.state.locked();
        // A start on nothing leaves nothing at its URL, which stays free for any encryption key.
        let is_needless = !state.has_database && self.deployment.is_none();
        if state.seen.is_none() || is_needless {
            return Ok(());
        }
        drop(state);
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
            Err(error) => return self.unless_unreadable(error),
        };
        let mut record = before.clone();
        self.add_entry(&state, &mut record);
        let written = if state.is_empty() {
            // It must not remove a transfer that another machine is recording at this moment.
            let entered = stream.update(|record| {
                if !state.is_overtaken(record) {
                    self.add_entry(&state, record);
                }
            });
            if entered.as_ref().is_ok_and(|record| state.is_overtaken(record)) {
                return Err(self.overtaken());
            }
            entered.map(drop)
        } else if record == before {
            Ok(())
        } else {
            stream.write(&record)
        };
        if let Err(error) = written {
            self.unless_optional(error.into(), record.deployment != before.deployment)?;
        }
        state.has_entered = true;
        Ok(())
    }

    /// Makes `record` name this run as the writer.
    fn add_entry(&self, state: &State, record: &mut WriterRecord) {
        record.host = Some(host_name());
        record.directory = self.directory.get().cloned();
        record.transfers.clone_from(&state.transfers);
        // Before the claim, because a rollback would take such a member for a later one, and delete it.
        record.lost_history.extend(&state.transfers & &(&record.members | &record.lost));
        record.moving_from = None;
        if let Some(rollback) = &mut record.rollback {
            rollback.restarted = rollback.finished;
        }
        record.rollback = state.adoption.clone().or(record.rollback.take());
        record.part = state.is_part.unwrap_or(record.part);
        if state.inherited.is_none() {
            record.deployment.clone_from(&self.deployment);
        }
    }

    /// Follows a directory's claim, which fences a first upload that has begun since [`Self::enter`]. Its machine can start
    /// again, unless a program has run here without its data.
    pub fn refuse_if_overtaken(&self) -> Result<()> {
        let state = self.state.locked();
        if !state.is_empty() {
            return Ok(());
        }
        match record_at(&self.url, &self.options)?.read() {
            Ok(record) if state.is_overtaken(&record) => Err(self.overtaken()),
            Ok(_) => Ok(()),
            Err(error) => self.unless_optional(error.into(), false),
        }
    }

    fn overtaken(&self) -> Error {
        Error::EmptyStart(format!(
            "another machine has just begun the transfer of an existing database to {}. Let that machine finish, and start \
             it again if it has stopped",
            self.url
        ))
    }

    /// A server's key may be limited to the database's own stream, and such a run does without the record.
    fn unless_optional(&self, error: Error, is_needed: bool) -> Result<()> {
        if error.is_outage() || matches!(error, Error::WrongDeployment(_)) {
            Err(error)
        } else if is_needed {
            Err(Error::Usage(format!("cannot check or record which deployment {} belongs to: {error}", self.url)))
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

    /// This question does not wait for another thread's request.
    pub fn has_transfers(&self) -> bool {
        self.state.try_lock().is_ok_and(|state| state.has_entered && !state.transfers.is_empty())
    }

    /// Removes this run's transfers from the record, once none of them is `unsent`.
    pub fn end_transfers_except(&self, unsent: &BTreeSet<String>) {
        let transfers = self.state.locked().transfers.clone();
        if !transfers.is_disjoint(unsent) {
            return;
        }
        let removed = self.update_record(Duration::ZERO, |record| {
            record.transfers.retain(|name| !transfers.contains(name));
        });
        // A name that stays refuses no start, as long as its database can be restored.
        if !removed.is_err_and(|error| error.is_outage()) {
            self.state.locked().transfers.clear();
        }
    }

    /// Returns the new record. Failed requests are repeated for `timeout`.
    pub fn update_record(&self, timeout: Duration, edit: impl FnMut(&mut WriterRecord)) -> Result<WriterRecord> {
        Ok(self.stream_retrying_for(timeout)?.update(edit)?)
    }

    /// Reads the record again, after this start has changed it.
    pub fn check_again(&self) -> Result<WriterRecord> {
        self.read(&mut self.state.locked(), &record_at(&self.url, &self.options)?)
    }

    /// Whether the URL has a record, even a damaged one.
    pub fn has_record(&self) -> Result<bool> {
        Ok(self.quick_stream()?.exists()?)
    }

    /// What the last start has recorded, which may be another machine's.
    pub fn last_record(&self) -> Option<WriterRecord> {
        self.quick_stream().ok()?.read().ok()
    }
}
