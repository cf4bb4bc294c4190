//! Reads the markers with which releases without [ownership records](super::record) noted a single server's host. A
//! restore names the changes that they show, and the first record takes its host from the last one.

use super::point::Run;
use super::writer::{NUMBER_MAX, history_name};
use crate::api::offsite::History;
use highwater_base::Millis;

/// The first run on a host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Arrival {
    /// The number of the last point before it.
    pub after: u64,
    pub at: Millis,
    host_hash: String,
}

impl Arrival {
    pub fn host(&self) -> Option<u64> {
        u64::from_str_radix(&self.host_hash, 16).ok()
    }

    pub fn is_of(&self, run: &Run) -> bool {
        (self.after, self.at.0) == (run.after, run.began_ms)
    }

    pub fn parse(name: &str) -> Option<Self> {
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

/// The arrivals that follow another host's, among the names of these markers.
pub(super) fn changes<'a>(names: impl Iterator<Item = &'a str>) -> Vec<Arrival> {
    let mut arrivals = Vec::from_iter(names.filter_map(Arrival::parse));
    arrivals.sort();
    arrivals.windows(2).filter(|pair| pair[0].host_hash != pair[1].host_hash).map(|pair| pair[1].clone()).collect()
}

/// The oldest arrival, among the names of these markers.
pub(super) fn first<'a>(names: impl Iterator<Item = &'a str>) -> Option<Arrival> {
    names.filter_map(Arrival::parse).min()
}

/// Whether one of these markers names the host with this hash.
pub(super) fn contains<'a>(names: impl Iterator<Item = &'a str>, host: u64) -> bool {
    names.filter_map(Arrival::parse).any(|arrival| arrival.host() == Some(host))
}

/// The hash of the newest arrival's host, among the names of these markers.
pub(super) fn last_host<'a>(names: impl Iterator<Item = &'a str>) -> Option<u64> {
    names.filter_map(Arrival::parse).max()?.host()
}
