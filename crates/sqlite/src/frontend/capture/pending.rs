//! A start in two halves, so that many databases can all be decided before any is claimed, without a thread for each.

use super::access;
use super::context::{Context, Options, Result};
use super::offline;
use super::run::handle::Capture;
use super::setup::Setup;
use super::start;
use super::start::reconcile::Plan;
use super::start::undo::Undo;
use super::start::{Prepared, Started};
use crate::local::bind::BindError;
use crate::local::engine::Layout;
use crate::sys::guard::lock;
use highwater_disk::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A start that was not refused, and has fenced no machine yet.
pub struct PendingStart {
    context: Context,
    url: String,
    file: PathBuf,
    prepared: Prepared,
    undo: Undo,
    folder_lock: Arc<dyn File>,
}

impl PendingStart {
    /// Brings capture's copy up to date, and decides what becomes of `file`.
    /// # Errors
    /// The file or the stream cannot be used.
    pub fn decide(url: &str, file: &Path, options: Options, setup: Setup) -> Result<Self> {
        if let Some(parent) = file.parent() {
            lock(&setup.new_directories).extend(parent.ancestors().take_while(|it| !it.exists()).map(Path::to_owned));
            access::create_directories(parent).map_err(BindError::io(&Layout::of(file)))?;
        }
        // A directory's start looks at its streams twice, and need not wait twice for a first upload that has stopped.
        let abandoned = lock(&setup.abandoned).remove(file);
        let mut context = Context { abandoned, ..Context::new(file, options).with_setup(setup) };
        let folder_lock = context.lock()?;
        let undo = Undo::before_start(&context);
        let prepared = offline::move_from_extension(&context, url).and_then(|()| start::prepare(&mut context, url));
        let prepared = or_undo(prepared, &undo, &context)?;
        Ok(Self { context, url: url.to_owned(), file: file.to_owned(), prepared, undo, folder_lock })
    }

    /// Whether there is a database, here or in the stream.
    #[must_use]
    pub fn exists(&self) -> bool {
        !matches!(self.prepared, Prepared::Absent)
    }

    /// Whether the file has changes that are set aside, because another machine has written to its stream.
    #[must_use]
    pub fn sets_changes_aside(&self) -> bool {
        matches!(&self.prepared, Prepared::Declined(decided) if decided.plan.gives_way())
    }

    /// Whether the file has changes that its stream lacks, and that become its next commit.
    #[must_use]
    pub fn keeps_changes(&self) -> bool {
        matches!(&self.prepared, Prepared::Declined(decided) if decided.plan.has_changes())
    }

    /// Whether the file is missing or outdated, and becomes the stream's database.
    #[must_use]
    pub fn replaces_file(&self) -> bool {
        matches!(&self.prepared, Prepared::Declined(decided) if matches!(decided.plan, Plan::Replace(_)))
    }

    /// The rest of [`Capture::start_if`].
    /// # Errors
    /// The file or the stream cannot be used.
    pub fn claim(self, may_claim: &dyn Fn() -> bool) -> Result<Option<Capture>> {
        let Self { mut context, url, file, prepared, undo, folder_lock } = self;
        let prepared = match prepared {
            Prepared::Declined(decided) => start::resume(&mut context, &url, Some(decided), may_claim),
            other => Ok(other),
        };
        let (ready, started) = match (or_undo(prepared, &undo, &context)?, &context.setup) {
            (Prepared::Declined(decided), _) => {
                let is_unsent = decided.is_unsent();
                decided.abandon(&context);
                // The next start may have another URL, to which the file must then be free to go.
                if is_unsent {
                    undo.remove_folder(&context);
                }
                return Ok(None);
            }
            (Prepared::Absent, Some(setup)) if setup.skips_missing => {
                undo.remove_folder(&context);
                lock(&setup.abandoned).extend(context.abandoned.map(|stream| (file, stream)));
                return Ok(None);
            }
            (Prepared::Absent, _) => (None, Started::Empty),
            (Prepared::Ready(ready, started), _) => (Some(*ready), started),
        };
        let mut capture = Capture::run(context, &url, folder_lock, ready)?;
        capture.started = started;
        Ok(Some(capture))
    }
}

fn or_undo(result: Result<Prepared>, undo: &Undo, context: &Context) -> Result<Prepared> {
    if let Err(error) = &result {
        undo.after_failure(context, error);
    }
    result.map_err(|error| context.naming_file(error))
}

impl Capture {
    /// Restores `file` if necessary, claims the stream, and captures every commit from now on.
    /// # Errors
    /// The file or the stream cannot be used.
    pub fn start(url: &str, file: &Path, options: Options) -> Result<Self> {
        Ok(Self::start_if(url, file, options, Setup::default(), &|| true)?.expect("nothing withholds the claim"))
    }

    /// Like [`Self::start`], but asks `may_claim` before each attempt to claim an existing database. If that declines,
    /// the result is `None`, and no other machine is fenced. It is also `None` by [`Setup::skips_missing`].
    /// # Errors
    /// The file or the stream cannot be used.
    pub fn start_if(
        url: &str,
        file: &Path,
        options: Options,
        setup: Setup,
        may_claim: &dyn Fn() -> bool,
    ) -> Result<Option<Self>> {
        PendingStart::decide(url, file, options, setup)?.claim(may_claim)
    }
}
