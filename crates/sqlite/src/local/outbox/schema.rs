//! The outbox table, and how its rows are identified. See `docs/formats/outbox.md`.

use serde::{Deserialize, Serialize};
use std::fmt::{self, Write as _};

/// Creates the table and its triggers, unless they exist.
pub const CREATE: &str = include_str!("schema.sql");

/// An insert prunes at least once in this many rows. Each time it deletes up to 512, so pruning outpaces inserting.
pub const PRUNE_EVERY: i64 = 128;

/// The highest row ID. JavaScript reads numbers up to here exactly.
pub const ID_MAX: i64 = (1 << 53) - 1;

/// The commit that inserted a row.
///
/// A row ID alone would not do: after a point-in-time restore, new rows get the IDs of rows that were already sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The lineage (ID) of the commit log, in hexadecimal. Binding and restoring start a new one.
    pub source: String,
    /// The commit's number, which only rises within a lineage.
    pub commit: u64,
}

impl Stamp {
    /// The `source` field for a commit log with this lineage.
    #[must_use]
    pub fn source_of(lineage: [u8; 16]) -> String {
        format!("{:032x}", u128::from_be_bytes(lineage))
    }

    /// The `stamp` column. Each insert builds it twice, so it takes one allocation.
    pub(crate) fn text(source: &str, commit: u64) -> String {
        const DIGITS_MAX: usize = 20;
        let mut text = String::with_capacity(source.len() + 1 + DIGITS_MAX);
        text.push_str(source);
        write!(text, ":{commit}").expect("a string takes any text");
        text
    }

    /// Reads the `stamp` column.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (source, commit) = text.split_once(':')?;
        let is_lineage = source.len() == 32 && source.bytes().all(|byte| byte.is_ascii_hexdigit());
        let commit = commit.parse().ok()?;
        is_lineage.then(|| Self { source: source.to_owned(), commit })
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Self::text(&self.source, self.commit))
    }
}

/// A row without its message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// A new row has a higher ID than every row in the table. IDs are reused after the newest rows are deleted.
    pub id: i64,
    /// The queue that it goes to.
    pub queue: String,
    /// The commit that inserted it.
    pub stamp: Stamp,
    /// When it was inserted, in Unix seconds. Only the status uses it.
    pub created_at: u64,
}

/// A row's position within its source: the commit, then the row ID.
pub type Sequence = (u64, i64);

impl Row {
    /// Its position within its source.
    #[must_use]
    pub fn sequence(&self) -> Sequence {
        (self.stamp.commit, self.id)
    }
}
