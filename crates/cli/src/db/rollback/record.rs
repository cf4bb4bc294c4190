//! Shows in a directory's record that a rollback is under way, so that a start can finish it.

use crate::db::failure::failure;
use crate::db::files::options;
use crate::exit::{self, Status};
use anyhow::{Result, ensure};
use highwater_base::{Clock as _, Random as _};
use highwater_client::Nodes;
use highwater_disk::{SystemClock, SystemRandom};
use highwater_protect::ownership::record_at;
use highwater_sqlite::capture::{DirectoryStream, Options, RollbackRecord};
use std::time::{Duration, Instant};

/// How long a command waits for a start that has taken its rollback over.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(120);
const SUCCESSOR_POLL: Duration = Duration::from_millis(500);

/// One process's part in the record.
pub(super) struct Mark<'a> {
    url: &'a str,
    options: Options,
    /// `None` until it is stored.
    own: Option<RollbackRecord>,
    /// Set by the fence.
    pub starts: Option<DirectoryStream>,
}

/// Why a rollback has stopped.
#[derive(PartialEq, Eq)]
pub(super) enum Stop {
    /// A start has taken it over, and has finished it.
    Finished,
    /// A program has been started on its unfinished state.
    Restarted,
    Failed,
}

impl<'a> Mark<'a> {
    pub fn new(url: &'a str, nodes: Option<&Nodes>) -> Self {
        Self { url, options: options(nodes), own: None, starts: None }
    }

    /// The directory's last rollback.
    pub fn read(&self) -> Result<Option<RollbackRecord>> {
        Ok(highwater_protect::record::read(self.url, &self.options).map_err(failure)?.rollback)
    }

    fn update(&self, edit: impl Fn(&mut Option<RollbackRecord>)) -> Result<()> {
        let stream = record_at(self.url, &self.options).map_err(failure)?;
        stream.update(|record| edit(&mut record.rollback)).map(drop).map_err(exit::of)
    }

    /// Must follow the fence, and precede the first change.
    pub fn begin(&mut self, mut rollback: RollbackRecord) -> Result<()> {
        rollback.id = SystemRandom.next_u64();
        let stored = self.update(|last| *last = Some(rollback.clone()));
        if stored.is_ok() {
            // Nothing else shows an interruption. A failure here costs only that warning.
            drop(record_at(self.url, &self.options).map(|stream| stream.record_end()));
        }
        match stored {
            Ok(()) => self.own = Some(rollback),
            Err(error) if exit::is(&error, Status::Later) => return Err(error),
            // A key may allow only the databases' own streams.
            Err(error) => eprintln!("highwater: warning: no start will notice if this is interrupted: {error:#}"),
        }
        Ok(())
    }

    /// The rollback that another process has begun since.
    fn successor(&self) -> Result<Option<RollbackRecord>> {
        let Some(own) = &self.own else { return Ok(None) };
        Ok(self.read()?.filter(|last| last.id != own.id))
    }

    fn is_restarted(&self) -> Result<bool> {
        self.starts.as_ref().map_or(Ok(false), |starts| starts.is_taken_over(self.options.timeout).map_err(exit::of))
    }

    /// Must precede each change, and the end. A supervisor may have restarted the program, whose writes need a new fence.
    pub fn require_own(&self) -> Result<()> {
        ensure!(self.successor()?.is_none() && !self.is_restarted()?, "a start or another rollback has come between");
        Ok(())
    }

    /// After a failure, waits for a start that is finishing this rollback.
    pub fn find_cause(mut self) -> Stop {
        // The failure may be an outage.
        self.options.timeout = Duration::ZERO;
        let began = Instant::now();
        let mut was_taken = false;
        loop {
            let other = match self.successor() {
                Ok(Some(other)) if self.own.as_ref().is_some_and(|own| own.at_ms == other.at_ms) => other,
                Ok(None) if was_taken || self.is_restarted().unwrap_or(false) => return Stop::Restarted,
                _ => return Stop::Failed,
            };
            if other.finished {
                return Stop::Finished;
            }
            if began.elapsed() >= SUCCESSOR_TIMEOUT {
                return Stop::Failed;
            }
            if !was_taken {
                eprintln!("highwater: the program was started again; waiting for that start to finish the rollback");
                was_taken = true;
            }
            std::thread::sleep(SUCCESSOR_POLL);
        }
    }

    /// Returns a rollback that this start has not finished to its command, which may be waiting.
    pub fn give_back(&self, earlier: &RollbackRecord) -> Result<()> {
        self.update(|last| {
            if *last == self.own {
                *last = Some(earlier.clone());
            }
        })
    }

    pub fn end(&self) -> Result<()> {
        let Some(own) = &self.own else { return Ok(()) };
        self.require_own()?;
        self.update(|last| {
            if let Some(last) = last.as_mut().filter(|last| last.id == own.id) {
                last.finished = true;
                last.finished_ms = Some(SystemClock::new().wall().0);
                last.commits.clear();
            }
        })
    }
}
