//! Shows in a directory's record that a rollback is under way, so that a start can finish it.

use crate::db::capture::failure;
use crate::db::files::options;
use crate::exit::{self, Status};
use anyhow::Result;
use highwater_base::Random as _;
use highwater_client::Nodes;
use highwater_disk::SystemRandom;
use highwater_protect::ownership::record_at;
use highwater_sqlite::capture::{Options, RollbackRecord};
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
}

impl<'a> Mark<'a> {
    pub fn new(url: &'a str, nodes: Option<&Nodes>) -> Self {
        Self { url, options: options(nodes), own: None }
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
        match self.update(|last| *last = Some(rollback.clone())) {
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

    /// Must precede each change. A supervisor may have restarted the program, whose new writes must not be undone.
    pub fn require_own(&self) -> Result<()> {
        match self.successor()? {
            Some(_) => Err(exit::with(Status::Failed, "a start or another rollback has taken this one over")),
            None => Ok(()),
        }
    }

    /// Whether another process has taken this rollback over, and finishes it soon.
    pub fn await_successor(&mut self) -> bool {
        // The failure before this may be an outage.
        self.options.timeout = Duration::ZERO;
        let began = Instant::now();
        while let Ok(Some(other)) = self.successor()
            && self.own.as_ref().is_some_and(|own| own.at_ms == other.at_ms)
            && began.elapsed() < SUCCESSOR_TIMEOUT
        {
            if other.finished {
                return true;
            }
            std::thread::sleep(SUCCESSOR_POLL);
        }
        false
    }

    pub fn end(&self) -> Result<()> {
        let Some(own) = &self.own else { return Ok(()) };
        self.update(|last| {
            if let Some(last) = last.as_mut().filter(|last| last.id == own.id) {
                last.finished = true;
                last.commits.clear();
            }
        })
    }
}
