//! Orders the uploads of a program that renames a database, and gives its old name to another.
//!
//! Until the renamed file is replicated, only the old name's stream has its rows. If the new database replaced them first,
//! the loss of the machine would leave confirmed writes under neither name.

use crate::renames::Captured;
use highwater_base::Lock as _;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// For each old name, the new name under which its file may not be replicated yet.
#[derive(Default)]
pub(crate) struct Rotations(Mutex<BTreeMap<String, String>>);

/// The names that must be replicated before `name`, the last of them first. Files that were swapped have no safe order.
fn awaited_names<'a>(moves: &'a BTreeMap<String, String>, name: &str) -> Vec<&'a String> {
    let chain = std::iter::successors(moves.get(name), |name| moves.get(*name));
    let names = Vec::from_iter(chain.take(moves.len()));
    if names.iter().any(|awaited| *awaited == name) { Vec::new() } else { names }
}

impl Rotations {
    pub fn note_move(&self, old: &str, new: &str) {
        self.0.locked().insert(old.to_owned(), new.to_owned());
    }

    /// Forgets the moves that need no wait. Every database that has been found must be among the members.
    pub fn settle<M: Captured>(&self, members: impl FnOnce() -> Vec<Arc<M>>) {
        let mut moves = self.0.locked();
        if moves.is_empty() {
            return;
        }
        let members = members();
        let captures = BTreeMap::from_iter(members.iter().map(|member| (member.relative(), member.capture())));
        moves.retain(|_, new| captures.get(new.as_str()).is_some_and(|capture| !capture.is_file_replicated()));
    }

    /// How many uploads precede that of `name`.
    pub fn rank(&self, name: &str) -> usize {
        awaited_names(&self.0.locked(), name).len()
    }

    /// The bytes that those uploads have left to send, as far as they are logged. `None` once `name` need not wait.
    pub fn awaited_bytes<M: Captured>(&self, name: &str, members: &[Arc<M>]) -> Option<u64> {
        let moves = self.0.locked();
        let unsent_bytes = |name: &String| match members.iter().find(|member| member.relative() == name) {
            Some(member) if member.capture().is_file_replicated() => None,
            Some(member) => Some(member.capture().health().pending_bytes),
            // It is about to join.
            None => Some(0),
        };
        awaited_names(&moves, name).into_iter().map_while(unsent_bytes).reduce(u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_is_awaited_to_its_end_and_a_swap_is_not() {
        let moves = [("a", "b"), ("b", "c"), ("x", "y"), ("y", "x"), ("same", "same")];
        let moves = BTreeMap::from(moves.map(|(old, new)| (old.to_owned(), new.to_owned())));
        for (name, awaited) in [("a", &["b", "c"][..]), ("b", &["c"]), ("c", &[]), ("x", &[]), ("same", &[])] {
            assert_eq!(awaited_names(&moves, name), awaited, "{name}");
        }
    }
}
