//! Opens a database that has appeared while the application runs, and gives it a mirror.

use super::Worker;
use crate::frontend::capture::code::Code;
use crate::frontend::capture::context::Result;
use crate::frontend::capture::handling::Handling;
use crate::frontend::capture::image::{Image, SWITCH_TIMEOUT};
use crate::frontend::capture::machine::Outcome;
use crate::frontend::capture::marks::Version;
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::reading::Reading;
use crate::frontend::capture::resized::is_resized;
use crate::frontend::capture::source::Source;
use crate::frontend::capture::start::rebuild::upload;
use crate::frontend::capture::state::State;
use crate::frontend::capture::succession;
use crate::frontend::capture::watching::{self, Watched, until_unspoiled};
use crate::sys::guard::lock;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A new database that was written this recently is still being set up.
const CREATION_GAP: Duration = Duration::from_millis(100);
/// How long a new database may stay uncaptured while it is written without a gap.
const CREATION_MAX: Duration = Duration::from_secs(2);
/// A lock on a new database is reported after this time. A migration can hold one too.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

impl Worker {
    pub(super) fn open(&mut self, is_awaited: bool) -> Result<Outcome> {
        let mirror = until_unspoiled(&self.context.clone(), || self.make_mirror(is_awaited))?;
        let responded_at = lock(&self.shared.queue).responded_at;
        self.monitor.check_use(&self.context, None, responded_at);
        let Some(mirror) = mirror else { return Ok(Outcome::NoDatabase) };
        mirror.replication.push();
        self.shared.mirror.get_or_init(|| mirror);
        self.publish_access();
        Ok(Outcome::Succeeded)
    }

    fn make_mirror(&mut self, is_awaited: bool) -> Result<Option<Mirror>> {
        if self.source.is_none() && !is_awaited && self.is_being_created() {
            return Ok(None);
        }
        self.follow_if_used(is_awaited)?;
        if let Some(predecessor) = self.context.predecessor() {
            let Some(image) = self.take_image()? else { return Ok(None) };
            succession::record(&self.context, &predecessor, &image)?;
            // Checkpoints must not wait for the server.
            drop(image);
            succession::download(&mut self.context, &self.url, &predecessor)?;
            if self.context.has_mirror()? {
                let mirror = Mirror::open(&self.context)?;
                let Some(image) = self.take_image()? else { return Ok(None) };
                return succession::replace(&self.context, &mirror, image).map(|()| Some(mirror));
            }
        }
        let Some(image) = self.take_image()? else { return Ok(None) };
        if !self.context.has_mirror()? {
            upload(&self.context, &self.url, image)?;
        }
        Mirror::open(&self.context).map(Some)
    }

    fn take_image(&self) -> Result<Option<Image>> {
        if self.context.handling().is_followed() {
            return Ok(self.source.as_ref().map(Image::take).transpose()?);
        }
        let reading = Reading::take(&self.context);
        if reading.as_ref().is_err_and(|error| Code::NotADatabase.is(error))
            && let Some(version) = Version::at(&self.context.source.database)?
            && Some(version) != self.first_version
        {
            // It is being overwritten, and is found again once it is a database.
            let watched = Watched::open(&self.context, version.identity)?;
            self.shared.watched.get_or_init(|| watched).leave();
        }
        let Some(image) = reading?.map(Image::of) else { return Ok(None) };
        let watched = Watched::open(&self.context, image.identity)?;
        self.shared.watched.get_or_init(|| watched);
        self.require_in_place()?;
        Ok(Some(image))
    }

    /// Opens the source, if the file is to be followed. A watched one that cannot be locked stays watched for now.
    pub(super) fn follow_if_used(&mut self, is_awaited: bool) -> Result<()> {
        if self.source.is_some() {
            return Ok(());
        }
        let is_used = self.review_use()?;
        let is_ending = lock(&self.shared.queue).machine.is_finishing();
        let is_released = self.released.is_some();
        let handling = if is_released { self.context.handling() } else { self.context.handling_when_followed() };
        let source = if self.context.handling().is_followed() && !is_released {
            Source::open(&self.context, LOCK_TIMEOUT)?
        } else if is_used && !is_ending && (is_awaited || !self.is_being_created()) {
            self.try_switch()?
        } else {
            None
        };
        let Some(source) = source.map(Arc::new) else { return Ok(()) };
        self.shared.set_source(Some(source.clone()));
        self.source = Some(source);
        State::set_handling(&self.context, handling)
    }

    /// Whether a file that is not followed now should be.
    pub(super) fn review_use(&mut self) -> Result<bool> {
        if self.released.is_some() {
            return self.review_released();
        }
        watching::review(&self.context, self.shared.watched.get(), &self.shared.signs)
    }

    fn try_switch(&self) -> Result<Option<Source>> {
        self.require_in_place()?;
        match Source::open(&self.context, SWITCH_TIMEOUT) {
            Err(error) if Code::JournalMode.is(&error) => {
                State::set_handling(&self.context, Handling::AlwaysWatched).map(|()| None)
            }
            // A `VACUUM` has come in between.
            Ok(Some(source)) if is_resized(&self.context, &self.context.source) => {
                source.close(&self.context)?;
                Ok(None)
            }
            // Any other obstacle either passes, or fails the comparison too.
            opened => self.require_in_place().map(|()| opened.ok().flatten()),
        }
    }

    /// The switch to WAL mode locks a new database for a moment, which fails a statement that has no busy timeout. So
    /// it waits for a gap in the first writes.
    fn is_being_created(&mut self) -> bool {
        let layout = &self.context.source;
        if self.context.is_source_empty() || layout.sidecar("-wal").exists() {
            return false;
        }
        let modified = layout.database.metadata().and_then(|file| file.modified());
        if !modified.is_ok_and(|time| time.elapsed().is_ok_and(|idle| idle < CREATION_GAP)) {
            self.created_at = None;
            return false;
        }
        self.created_at.get_or_insert_with(Instant::now).elapsed() < CREATION_MAX
    }
}
