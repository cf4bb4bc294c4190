//! Records where a single server runs. It has no peer address, and a complete clone of its disk differs in nothing else.
//!
//! A container gets a new host name with each deploy. So a change is only reported by a restore: it stops no upload, and
//! keeps no point beyond the retention.

use super::bucket::Bucket;
use super::error::Error;
use super::ownership::address_name;
use super::point::{NUMBER_MAX, Run, history_name};
use crate::api::offsite::History;
use highwater_base::Millis;

/// Older markers are deleted, so that one request lists them all.
const MARKERS_MAX: usize = 500;

/// The first run on a host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Arrival {
    /// The number of the last point before it.
    pub after: u64,
    pub at: Millis,
    host_hash: String,
}

impl Arrival {
    fn name(&self) -> String {
        format!("{}-{}-{}", self.after, self.at.0, self.host_hash)
    }

    fn parse(name: &str) -> Option<Self> {
        let [after, at_ms, host_hash] = Vec::from_iter(name.split('-'))[..] else { return None };
        let at = Millis(at_ms.parse().ok().filter(|at_ms| *at_ms <= NUMBER_MAX)?);
        let arrival = Self { after: after.parse().ok()?, at, host_hash: host_hash.to_owned() };
        // An unfinished upload has a suffix.
        host_hash.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(arrival)
    }
}

pub(super) fn folder(history: History) -> String {
    format!("{}/hosts", history_name(history))
}

fn arrivals<'a>(names: impl Iterator<Item = &'a str>) -> Vec<Arrival> {
    let mut arrivals = Vec::from_iter(names.filter_map(Arrival::parse));
    arrivals.sort();
    arrivals
}

/// The arrivals that follow another host's, among the names of these markers.
pub(super) fn changes<'a>(names: impl Iterator<Item = &'a str>) -> Vec<Arrival> {
    let arrivals = arrivals(names);
    arrivals.windows(2).filter(|pair| pair[0].host_hash != pair[1].host_hash).map(|pair| pair[1].clone()).collect()
}

/// Notes a run's host before its first point, unless the run before it had the same.
pub(super) fn record(bucket: &Bucket, run: &Run, host: &str) -> Result<(), Error> {
    let folder = folder(run.history);
    let known = arrivals(bucket.list(&folder)?.iter().map(|(name, _)| name.as_str()));
    let own = Arrival { after: run.after, at: Millis(run.began_ms), host_hash: address_name(host) };
    if known.last().is_some_and(|last| last.host_hash == own.host_hash) {
        return Ok(());
    }
    bucket.put_markers(&folder, [own.name()])?;
    if let Some(oldest) = known.first().filter(|_| known.len() >= MARKERS_MAX) {
        // A bucket with a retention policy refuses this, which must not stop the backup.
        drop(bucket.delete(&format!("{folder}/{}", oldest.name())));
    }
    Ok(())
}
