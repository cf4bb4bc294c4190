//! Logs what has changed in a source as one commit, when its frames cannot continue.

use super::Worker;
use crate::formats::first_page::{is_in_wal_mode, is_other_database};
use crate::frontend::capture::context::Result;
use crate::frontend::capture::decide::evidence::Evidence;
use crate::frontend::capture::decide::machine::{Obstacle, Outcome};
use crate::frontend::capture::decide::stray::{self, Verdict};
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::mirror::image::Image;
use crate::frontend::capture::source::{Ending, Source, Stray};
use crate::sys::guard::lock;
use highwater_client::code::{Code, Coded as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A warning follows once comparisons of at least the first length have taken the second in all.
const SLOW_COMPARISON: Duration = Duration::from_millis(100);
const SLOW_COMPARISONS_TOTAL: Duration = Duration::from_secs(2);

static FULL_COMPARISONS: AtomicU64 = AtomicU64::new(0);

/// How often this process has read a whole database because no log had named its changes. Starts do not count.
#[must_use]
pub fn full_comparisons() -> u64 {
    FULL_COMPARISONS.load(Ordering::Relaxed)
}

impl Worker {
    pub(super) fn compare(&mut self, mirror: &Mirror, source: &Arc<Source>) -> Result<Outcome> {
        // The end must compare, because the next start trusts a file that was closed in order.
        let is_finishing = lock(&self.shared.queue).machine.is_finishing();
        if !is_finishing && source.has_only_uncommitted_writes().map_err(|error| self.context.unreadable(error))? {
            return Ok(Outcome::Logged { lsn: mirror.engine.last_lsn(), needs_checkpoint: false });
        }
        let started = Instant::now();
        let image = self.take_image(mirror, source)?;
        if image.snapshot.changes.needs_scan() {
            FULL_COMPARISONS.fetch_add(1, Ordering::Relaxed);
            let is_logged = self.log_scan(mirror, &image)?;
            if !is_logged {
                self.report_pause(self.describe(Obstacle::Seen(Evidence::DatabaseChanged)));
                return Ok(Outcome::Unexplained);
            }
            self.warn_if_slow(started.elapsed(), source);
        } else {
            mirror.log_pages(&image, &image.changed_pages()).map_err(|failed| mirror.error(failed))?;
        }
        self.context.is_blank.fetch_and(image.snapshot.view.pages == 0, Ordering::SeqCst);
        if self.pause.take().is_some() {
            self.context.notice("capture has resumed");
        }
        // The journal mode may have changed.
        self.publish_access();
        Ok(Outcome::Logged { lsn: mirror.engine.last_lsn(), needs_checkpoint: mirror.needs_checkpoint() })
    }

    /// A file that has stopped being a database, as at the start of a copy over it, ends its capture.
    pub(super) fn take_image(&self, mirror: &Mirror, source: &Arc<Source>) -> Result<Image> {
        match mirror.compare(source) {
            Ok(Some(image)) => Ok(image),
            Err(error) if error.kind() != Code::NotADatabase => Err(error),
            _ => {
                source.note_emptied();
                Err(self.context.error(Code::FileReplaced, "no longer holds the database that was captured"))
            }
        }
    }

    /// Returns `false` if the image has a change that must not be replicated.
    fn log_scan(&self, mirror: &Mirror, image: &Image) -> Result<bool> {
        let (context, changes) = (&self.context, &image.snapshot.changes);
        let difference = image.difference()?;
        let [before, after] = image.first_pages()?;
        let unnamed = Vec::from_iter(difference.overwritten.iter().filter(|page| !image.is_named(changes, **page)));
        let may_be_copy = matches!(changes.stray, Stray::MayBeCommit | Stray::WhileClosed);
        // A journal names its pages, even if it was deleted in the middle of its transaction.
        let may_be_torn = changes.may_be_torn && !is_in_wal_mode(&image.snapshot.view.header);
        if !unnamed.is_empty() || ((may_be_copy || may_be_torn) && !difference.pages.is_empty()) {
            let uses = image.references(context)?;
            // A rollback without a journal file leaves its traces in free pages.
            let is_free = |page| !image.is_resized() && uses.as_ref().is_some_and(|uses| uses.is_free(page));
            match stray::decide(context.overwriting(), &image.snapshot, &before, &after) {
                _ if unnamed.iter().all(|page| is_free(**page)) => {}
                Verdict::Replicate => {}
                Verdict::Unfinished => {
                    return Err(context
                        .error(Code::Io, "is captured once the copy or the transaction that is writing it has ended"));
                }
                Verdict::Unexplained => return Ok(false),
                Verdict::Overwritten => {
                    image.source.reader().state.end(Ending::Overwritten { was_open: true });
                    return Err(context.error(Code::FileReplaced, "was overwritten"));
                }
            }
            mirror.require_structure(image, uses.as_ref())?;
        }
        let is_copy = changes.stray == Stray::WhileClosed && !changes.has_miss && !unnamed.is_empty();
        let was_closed_after_write = std::mem::take(&mut image.source.reader().may_have_been_copied_over);
        let (contents, change) = image.measure(&before, &after, &difference);
        // In rollback mode, only its extent tells a copy from a commit without a journal.
        let may_replace = contents.is_mostly_discarded(change)
            && (was_closed_after_write || (may_be_copy && contents.loses_many_rows(change)));
        let logged = if is_copy || is_other_database(&before, &after) {
            mirror.hold_copy_back(|| mirror.log_replacement(image, difference))
        } else if may_replace {
            mirror.hold_copy_back(|| mirror.log_difference(image, &difference))
        } else {
            mirror.log_difference(image, &difference)
        };
        logged.map(|()| true).map_err(|failed| mirror.error(failed))
    }

    fn warn_if_slow(&mut self, time: Duration, source: &Source) {
        if time < SLOW_COMPARISON || self.slow_comparisons >= SLOW_COMPARISONS_TOTAL {
            return;
        }
        self.slow_comparisons += time;
        let advice = if source.files.has_events() {
            "WAL mode with one connection that stays open avoids that"
        } else {
            "Without inotify, each checkpoint and each journal needs one. On Linux, raise the limits fs.inotify.*"
        };
        if self.slow_comparisons >= SLOW_COMPARISONS_TOTAL {
            self.context.notice(format!(
                "warning: some commits leave no log to read, and need a comparison of the whole file, which took \
                 {time:.1?}. {advice}"
            ));
        }
    }
}
