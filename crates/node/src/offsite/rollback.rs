//! A server that becomes the owner without the owner's writes claims to be a *rollback*. That holds only while the line
//! which it replaced is gone. If that line's server runs afterwards, the claimant was a copy, and becomes a second writer.

use super::listing::Listing;
use super::record::{Reason, Record};
use super::writer::Writer;

/// The records by which the running writer `own` makes second writers of the rollbacks that replaced it, and of the lines
/// that came from those.
pub(super) fn demotions(listing: &Listing, own: Writer) -> Vec<String> {
    // Only the operator overrules a takeover.
    let is_standing = |record: &Record| record.reason != Reason::Second && record.next_takeover.is_none();
    if !listing.records.get(&own).is_some_and(is_standing) {
        return Vec::new();
    }
    // A server speaks for the lines whose writes it has, and so for none before its own rollback.
    let own_lines = listing.lines_since_rollback(own);
    let is_disproved = |claimant| listing.rolled_back_by(claimant).is_some_and(|line| own_lines.contains(&line));
    let is_copy = |record: &&Record| {
        record.reason == Reason::Move && is_standing(record) && listing.predecessors(record.writer).any(is_disproved)
    };
    let mut copies = Vec::from_iter(listing.records.values().filter(is_copy));
    // The newest goes last, so that an interruption does not make an earlier copy the owner.
    copies.sort();
    // The time stays, so that a restore to an earlier time leaves the copy out too.
    let demote = |(copy, number): (&Record, u64)| Record { number, reason: Reason::Second, ..*copy }.name();
    copies.into_iter().zip(listing.next_record_number()..).map(demote).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offsite::writer::Line;
    use crate::offsite::{choose, line};
    use highwater_base::Millis;

    fn listing_of(names: &[&str]) -> Listing {
        Listing::parse(names.iter().map(|name| ((*name).to_owned(), 0)))
    }

    /// An older copy replaces a running original, and is deployed again. The file has the names in the order of writing.
    #[test]
    fn original_that_still_runs_demotes_its_older_copy() {
        let names = Vec::from_iter(include_str!("../../golden/offsite-owners-10.txt").lines());
        let claimed = listing_of(&names[..14]);
        let [original, copy, deployed] =
            [0, 0xaaaaa, 0xbbbbb].map(|line| Writer { history: claimed.points[0].run.history, line: Line(line) });
        assert_eq!(line::rollback_marker(copy, original.line), names[5]);
        assert_eq!(choose(&claimed.points, None).unwrap().writer(), deployed);
        assert_eq!(demotions(&claimed, original), names[14..]);
        assert!(demotions(&claimed, copy).is_empty() && demotions(&claimed, deployed).is_empty());

        let demoted = listing_of(&names);
        assert!(demotions(&demoted, original).is_empty());
        for at in [None, Some(Millis(25_000))] {
            assert_eq!(choose(&demoted.points, at).unwrap().writer(), original);
        }

        let moved = listing_of(&[&names[..5], &names[6..14]].concat());
        assert!(demotions(&moved, original).is_empty(), "a complete copy may be a move");
        let takeover = "owner-4-0-0000000000000000-bbbbb-40000-takeover-00000000000000a2";
        assert!(demotions(&listing_of(&[&names[..14], &[takeover]].concat()), original).is_empty());
    }
}
