//! Orders the uploads of a program that renames or copies a database, and gives its old name to another.
//!
//! Until that file is replicated, only the old name's stream has its rows. If the new database replaced them first, the
//! loss of the machine would leave confirmed writes under neither name. Nothing shows where a copy has come from, so a
//! replacement waits for every *arrival*: a database under a new name that is not replicated yet.

use crate::renames::Captured;
use highwater_base::Lock as _;
use highwater_client::code::{Class, Coded as _};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// How far the first upload of a name's file is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Upload {
    /// The name has no member. One may be about to join.
    Missing,
    /// With the bytes that it has left to send, as far as they are logged.
    Unsent(u64),
    /// The file is empty or cannot be captured, which no wait changes.
    Stuck,
    Replicated,
}

/// The decisions. They do no I/O.
#[derive(Default)]
struct Order {
    /// For each old name, the new name under which its file may not be replicated yet.
    moves: BTreeMap<String, String>,
    arrivals: BTreeSet<String>,
    /// The arrivals that each replacement waits for. `None` until the examination that has found it ends.
    replacements: BTreeMap<String, Option<BTreeSet<String>>>,
}

impl Order {
    /// The moves that precede `name`, the last of them first. Files that were swapped have no safe order.
    fn chain(&self, name: &str) -> Vec<&String> {
        let chain = std::iter::successors(self.moves.get(name), |name| self.moves.get(*name));
        let names = Vec::from_iter(chain.take(self.moves.len()));
        if names.iter().any(|awaited| *awaited == name) { Vec::new() } else { names }
    }

    fn join(&mut self, name: &str, is_replacement: bool) {
        // An arrival waits for no other, so that no two wait for each other.
        if is_replacement {
            self.arrivals.remove(name);
            self.replacements.insert(name.to_owned(), None);
        } else {
            self.replacements.remove(name);
            self.arrivals.insert(name.to_owned());
        }
    }

    fn settle(&mut self, upload: impl Fn(&str) -> Upload) {
        let is_due = |name: &str| matches!(upload(name), Upload::Unsent(_) | Upload::Stuck);
        self.moves.retain(|_, new| is_due(new));
        self.arrivals.retain(|name| is_due(name));
        self.replacements.retain(|name, awaited| {
            // One that has left may have arrived under another name. Other later arrivals would make the wait endless.
            awaited.take_if(|names| names.iter().any(|name| upload(name) == Upload::Missing));
            let names = awaited.get_or_insert_with(|| self.arrivals.clone());
            names.retain(|name| self.arrivals.contains(name));
            is_due(name) && !names.is_empty()
        });
    }

    fn awaited_bytes(&self, name: &str, upload: impl Fn(&str) -> Upload) -> Option<u64> {
        let bytes = |upload| match upload {
            Upload::Replicated => None,
            Upload::Unsent(bytes) => Some(bytes),
            Upload::Missing | Upload::Stuck => Some(0),
        };
        let awaited = self.replacements.get(name);
        if awaited.is_some_and(Option::is_none) {
            return Some(0);
        }
        let moved = self.chain(name).into_iter().map_while(|name| bytes(upload(name)));
        let arrived = awaited.into_iter().flatten().flatten().map(|name| upload(name));
        moved.chain(arrived.filter(|upload| *upload != Upload::Stuck).filter_map(bytes)).reduce(u64::saturating_add)
    }
}

fn uploads<M: Captured>(members: Vec<Arc<M>>) -> impl Fn(&str) -> Upload {
    let members = BTreeMap::from_iter(members.into_iter().map(|member| (member.relative().to_owned(), member)));
    move |name| match members.get(name).map(|member| member.capture()) {
        None => Upload::Missing,
        Some(capture) if capture.is_file_replicated() => Upload::Replicated,
        Some(capture) => {
            let health = capture.health();
            let is_faulty = health.is_missing || health.cause.is_some_and(|cause| cause.class() != Class::Outage);
            // A file that was renamed again shows a fault too, until the next examination.
            if is_faulty && capture.logged_commit() == 0 && !capture.has_left() {
                Upload::Stuck
            } else {
                Upload::Unsent(health.pending_bytes)
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct Rotations(Mutex<Order>);

impl Rotations {
    pub fn note_move(&self, old: &str, new: &str) {
        self.0.locked().moves.insert(old.to_owned(), new.to_owned());
    }

    /// Must precede the start of its capture, and [`Self::settle`] must follow.
    pub fn note_join(&self, name: &str, is_replacement: bool) {
        self.0.locked().join(name, is_replacement);
    }

    /// Forgets what needs no wait. Every database that has been found must be among the members.
    pub fn settle<M: Captured>(&self, members: impl FnOnce() -> Vec<Arc<M>>) {
        let mut order = self.0.locked();
        if !order.moves.is_empty() || !order.arrivals.is_empty() || !order.replacements.is_empty() {
            order.settle(uploads(members()));
        }
    }

    /// A name sorts after those that it waits for.
    pub fn rank(&self, name: &str) -> (usize, bool) {
        let order = self.0.locked();
        (order.chain(name).len(), order.replacements.contains_key(name))
    }

    /// The bytes that the uploads before `name` have left to send. `None` once it need not wait.
    pub fn awaited_bytes<M: Captured>(&self, name: &str, members: impl FnOnce() -> Vec<Arc<M>>) -> Option<u64> {
        // Every replacement polls this, and most wait for no other name.
        let upload = LazyCell::new(|| uploads(members()));
        self.0.locked().awaited_bytes(name, |name| upload(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_is_awaited_to_its_end_and_a_swap_is_not() {
        let moves = [("a", "b"), ("b", "c"), ("x", "y"), ("y", "x"), ("same", "same")];
        let order =
            Order { moves: moves.map(|(old, new)| (old.to_owned(), new.to_owned())).into(), ..Order::default() };
        for (name, awaited) in [("a", &["b", "c"][..]), ("b", &["c"]), ("c", &[]), ("x", &[]), ("same", &[])] {
            assert_eq!(order.chain(name), awaited, "{name}");
        }
    }

    #[test]
    fn replacement_follows_a_renamed_arrival_but_no_later_or_stuck_one() {
        let mut order = Order::default();
        let mut uploads = BTreeMap::from([("app", Upload::Unsent(0))]);
        order.join("app", true);
        assert_eq!(order.awaited_bytes("app", |name| uploads[name]), Some(0));
        for (changes, awaited) in [
            (&[("partial", Upload::Unsent(1)), ("damaged", Upload::Stuck)][..], Some(1)),
            (&[("partial", Upload::Missing), ("archive", Upload::Unsent(2))], Some(2)),
            (&[("tenant", Upload::Unsent(4))], Some(2)),
            (&[("archive", Upload::Replicated)], None),
        ] {
            for (name, upload) in changes {
                if uploads.insert(name, *upload).is_none() {
                    order.join(name, false);
                }
            }
            order.settle(|name| uploads[name]);
            assert_eq!(order.awaited_bytes("app", |name| uploads[name]), awaited);
        }
    }
}
