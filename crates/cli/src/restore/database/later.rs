//! Finds the restore point after `--at` that has the most of a database's commits up to that time.
//!
//! That need not be the next one. A commit has the application's time, and reaches the server only after any outage.

use super::super::item;
use super::super::source::Source;
use super::super::temporary_server::TemporaryServer;
use crate::exit::{self, Status};
use crate::manage::segment;
use crate::offsite::{self, Selected};
use crate::response;
use anyhow::Result;
use highwater_api::databases;
use highwater_base::Millis;
use highwater_disk::{Disk, OsDisk};
use highwater_node::backup::{Item, stream_object};
use highwater_node::offsite::{Backup, Bucket, Point, choose, lines_after};
use serde::Deserialize;
use std::path::Path;
use std::sync::Arc;

/// The database as one point has it.
pub(super) struct Candidate {
    pub source: Source,
    pub temporary: TemporaryServer,
    /// Differs if another database has taken the path.
    object: Option<u64>,
    /// The time and the number of its last commit up to `--at`.
    reach: (Option<u64>, u64),
    /// Whether it has a commit after `--at`, and so all up to then.
    is_past: bool,
    _folder: tempfile::TempDir,
}

#[derive(Deserialize)]
struct Commits {
    commits: Vec<databases::Point>,
}

pub(super) struct Search<'a> {
    pub bucket: &'a Bucket,
    pub name: &'a str,
    pub at: Millis,
    pub scratch: &'a Path,
}

impl Search<'_> {
    /// `None` if no later point has more than the last one up to `--at`.
    pub fn run(&self) -> Result<Option<Candidate>> {
        let points = self.bucket.points().map_err(offsite::failure)?;
        let [continuous, manual] = lines_after(&points, self.at);
        let found = self.search(&continuous);
        if manual.is_empty() || found.as_ref().is_ok_and(|found| found.as_ref().is_some_and(|found| found.is_past)) {
            return found;
        }
        // A manual point may be of any history, so it must have at least as much of the same database.
        let earlier = match &found {
            Ok(Some(_)) => None,
            _ => choose(&points, Some(self.at)).ok().and_then(|point| self.open(point).ok()),
        };
        let known = found.as_ref().ok().and_then(Option::as_ref).or(earlier.as_ref());
        let is_better = |other: &Candidate| known.is_none_or(|known| other.continues(known));
        match self.search(&manual) {
            Ok(Some(other)) if is_better(&other) => Ok(Some(other)),
            // It may lack the history, which the replay then reports.
            Ok(Some(other)) if continuous.is_empty() && other.reach.1 == 0 => Ok(Some(other)),
            Err(error) if continuous.is_empty() || exit::is(&error, Status::Later) => Err(error),
            _ => found,
        }
    }

    /// Another copy of the database that `damaged` has. Later points may have its history in other objects.
    pub fn newest_copy(&self, damaged: &Candidate) -> Option<Candidate> {
        let [continuous, _] = lines_after(&self.bucket.points().ok()?, self.at);
        let newest = continuous.last().copied().filter(|newest| Some(*newest) != damaged.source.point())?;
        self.open(newest).ok().filter(|newest| newest.continues(damaged))
    }

    /// Of points in order, the first ones may end before `--at`, and the last ones may have lost that history.
    fn search(&self, points: &[Point]) -> Result<Option<Candidate>> {
        let Some((first, mut rest)) = points.split_first() else { return Ok(None) };
        let mut best = self.open(*first)?;
        // The newest usually settles it.
        let mut index = rest.len().saturating_sub(1);
        while !best.is_past && !rest.is_empty() {
            match self.open(rest[index]) {
                Ok(later) if later.continues(&best) => {
                    rest = if later.is_past { &[] } else { &rest[index + 1..] };
                    // Without further commits, the earlier point serves as well, and its name says more.
                    if later.reach > best.reach {
                        best = later;
                    } else {
                        best.is_past = later.is_past;
                    }
                }
                Err(error) if exit::is(&error, Status::Later) => return Err(error),
                _ => rest = &rest[..index],
            }
            index = rest.len() / 2;
        }
        Ok(Some(best))
    }

    fn open(&self, point: Point) -> Result<Candidate> {
        let backup = Backup::open(self.bucket, point).map_err(offsite::failure)?;
        let selected = Selected {
            bucket: self.bucket.clone(),
            point,
            backup,
            last_complete: None,
            line_changes: Vec::new(),
            other_writers: Vec::new(),
        };
        let source = Source::Bucket(Box::new(selected));
        let folder = tempfile::tempdir_in(self.scratch)?;
        let data = folder.path().join("data");
        let mut losses = item::extract(&source, Item::Stream(self.name.to_owned()), self.name, &data)?;
        losses.retain(item::is_of_partition);
        item::accept_losses(self.name, &losses, false)?;
        let disk: Arc<dyn Disk> = Arc::new(OsDisk::new());
        let object = stream_object(&disk, &data, source.reader().describe().groups, self.name);
        let temporary = TemporaryServer::serve(&data)?;
        let last_commit = |filter: &str| {
            let path = format!("/v1/databases/commits?path={}&limit=1{filter}", segment(self.name));
            let listed = temporary.admin().and_then(|admin| response::parse::<Commits>(&admin.get(&path)?));
            // Damage or expired history counts as no commit. A replay then says which it is.
            let last = listed.ok().and_then(|mut listed| listed.commits.pop());
            last.map_or((None, 0), |last| (last.time_ms, last.commit))
        };
        let reach = last_commit(&format!("&time_ms={}", self.at.0));
        let is_past = reach.1 > 0 && last_commit("").1 > reach.1;
        Ok(Candidate { source, temporary, object, reach, is_past, _folder: folder })
    }
}

impl Candidate {
    /// Whether it is the same database as in `earlier`, and has at least as much up to `--at`.
    fn continues(&self, earlier: &Self) -> bool {
        self.object == earlier.object && self.reach >= earlier.reach
    }
}
