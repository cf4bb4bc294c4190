//! Lists the commits that a database can be restored to from its stream.

use super::source::{RestoreProgress, Source};
use crate::formats::batch::{Boundary, Commit, Sink, StreamReader, Until};
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::{ConnectOptions, StreamError};
use highwater_base::Millis;
use std::collections::VecDeque;
use std::io;

/// What [`history`] found.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct History {
    /// The number and time of the oldest commit that can be restored.
    pub oldest: Option<(u64, Option<Millis>)>,
    /// The last commit read.
    pub last: Boundary,
    /// The commit of the latest snapshot.
    pub snapshot: Option<Boundary>,
    /// The last commits read, oldest first.
    pub commits: VecDeque<Commit>,
    /// Earlier commits are retained, but cannot all be read.
    pub follows_damage: bool,
    limit: usize,
}

/// Reads the retained stream and lists the last `limit` commits up to `until`. It begins after damage that a snapshot
/// has bridged.
/// # Errors
/// See [`StreamError`].
pub fn history(
    url: &str,
    client: ConnectOptions,
    until: Until,
    limit: usize,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<History, StreamError> {
    let remote = RemoteStream::new(url, client)?;
    let source = Source::open(&remote)?;
    let mut history = read_from(&source, (source.oldest(), source.oldest_restorable()), until, limit, progress);
    // A repair takes a snapshot, and leaves the damage before it until that expires.
    let later = source.manifest.images.iter().rev().filter(|it| it.boundary.offset > source.oldest().offset);
    for image in later.filter(|image| image.fits(until)) {
        if matches!(history, Err(StreamError::Damaged { .. })) {
            history = read_from(&source, (image.boundary, image.restorable()), until, limit, progress);
            history = history.map(|history| History { follows_damage: true, ..history });
        }
    }
    history
}

/// Replays from `start`, from which `oldest` is the first state that can be restored.
fn read_from(
    source: &Source<'_>,
    (start, oldest): (Boundary, Boundary),
    until: Until,
    limit: usize,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<History, StreamError> {
    let snapshot = source.manifest.images.first().map(|image| image.boundary);
    let mut history = History {
        oldest: (oldest.lsn > 0).then_some((oldest.lsn, oldest.time)),
        snapshot,
        limit,
        ..History::default()
    };
    let mut reader = StreamReader::resume(start, until);
    let mut bytes = 0;
    source.replay(&mut reader, &mut history, &mut |more, lsn| {
        bytes += more as u64;
        progress(RestoreProgress { bytes, bytes_total: source.snapshot.head.next.since(start.offset), lsn });
    })?;
    Ok(History { last: reader.boundary(), ..history })
}

impl Sink for History {
    fn record_bytes(&mut self, _bytes: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn void(&mut self) {}

    fn committed(&mut self, _lsn: u64) -> io::Result<()> {
        Ok(())
    }

    fn describe(&mut self, commit: Commit) {
        let (oldest, _) = self.oldest.get_or_insert((commit.lsn, commit.time));
        if commit.lsn < *oldest {
            // This commit cannot be restored. It is only replayed to make the oldest snapshot image consistent.
            return;
        }
        self.commits.push_back(commit);
        if self.commits.len() > self.limit {
            self.commits.pop_front();
        }
    }
}
