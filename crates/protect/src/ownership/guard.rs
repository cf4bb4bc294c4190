//! Checks a claim that its start could not, as after an outage or for a new database.

use super::Ownership;
use super::nested::owners_below;
use crate::config::Listing;
use crate::error::{Error, Result};
use crate::names::stream_url;
use highwater_base::Lock as _;
use highwater_client::code::{Class, Code, Coded as _};
use highwater_client::exchange::PROGRESS_TIMEOUT;
use highwater_sqlite::capture::{CaptureError, ClaimGuard, DirectoryStream, StreamEnd, WriterStream};
use std::fmt;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// Guards the claims of one database.
pub(crate) struct Guard {
    ownership: Arc<Ownership>,
    /// Its path in the directory, until that is known to belong to no other application.
    unlisted: Mutex<Option<String>>,
    /// Present for a database that has appeared during the run.
    starts: Option<Arc<DirectoryStream>>,
    refusal: OnceLock<Error>,
    /// Signals a refusal.
    alarm: Sender<()>,
}

impl Guard {
    pub fn new(ownership: Arc<Ownership>, unlisted: Option<String>, alarm: Sender<()>) -> Self {
        Self {
            starts: ownership.starts.get().cloned(),
            ownership,
            unlisted: Mutex::new(unlisted),
            refusal: OnceLock::new(),
            alarm,
        }
    }

    pub fn refusal(&self) -> Option<Error> {
        self.refusal.get().cloned()
    }

    fn may_claim(&self) -> Result<()> {
        if let Some(refusal) = self.refusal() {
            return Err(refusal);
        }
        // The machine that has taken over may give that name to a database of its own.
        match self.starts.as_ref().map(|starts| starts.is_taken_over(Duration::ZERO).map_err(Error::from)) {
            Some(Ok(true)) => return Err(Error::TakenOver),
            Some(Err(error)) if error.is_outage() => return Err(error),
            _ => {}
        }
        // The machine that is uploading its database has started after this one.
        self.ownership
            .enter()
            .map_err(|error| if let Error::EmptyStart(_) = error { Error::TakenOver } else { error })?;
        let mut unlisted = self.unlisted.locked();
        if let Some(name) = &*unlisted {
            let Ownership { url, options, deployment, .. } = &*self.ownership;
            let listing = Listing { databases: [name.clone()].into(), ..Listing::default() };
            for owner in owners_below(url, &listing, options)? {
                owner.admit(url, deployment.as_deref())?;
                if owner.is_directory {
                    return Err(Error::OtherOwner(name.into()));
                }
            }
        }
        *unlisted = None;
        Ok(())
    }
}

impl ClaimGuard for Guard {
    fn check(&self) -> std::result::Result<(), String> {
        let Err(error) = self.may_claim() else { return Ok(()) };
        let message = error.to_string();
        if matches!(error, Error::WrongDeployment(_) | Error::OtherOwner(_) | Error::TakenOver) {
            self.refusal.get_or_init(|| error);
            // The run may have ended.
            _ = self.alarm.send(());
        }
        Err(message)
    }

    fn check_creation(&self) -> std::result::Result<(), CaptureError> {
        let Ownership { url, options, .. } = &*self.ownership;
        if !self.ownership.may_have_wrong_key() {
            return Ok(());
        }
        // A stream with another key than its directory's would fail every later start on this disk.
        match WriterStream::new(url, options, PROGRESS_TIMEOUT)?.read() {
            Err(error) if error.class() == Class::Outage || error.kind() == Code::Forbidden => Err(error),
            _ => Ok(()),
        }
    }

    fn has_refused(&self) -> bool {
        self.refusal.get().is_some()
    }

    fn find_renamed(&self, name: &str) -> std::result::Result<Option<StreamEnd>, CaptureError> {
        let Ownership { url, options, .. } = &*self.ownership;
        // A deleted database does not count. Its deletion may have been an accident, which this start was meant to undo.
        let recorded = WriterStream::new(url, options, PROGRESS_TIMEOUT)?.read()?.renamed.remove(name);
        // This disk may have several renames of that name. Only the last can match the stream.
        let unrecorded = self.ownership.unrecorded_renames.locked().clone();
        for (_, end) in unrecorded.into_iter().filter(|(old_name, _)| old_name == name) {
            if end.is_current(&stream_url(url, name), options)? {
                return Ok(Some(end));
            }
        }
        Ok(recorded)
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Guard").field(&self.ownership.url).finish()
    }
}
