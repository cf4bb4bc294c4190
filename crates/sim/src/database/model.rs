//! The simulator's model of one SQLite process's commit log: the expected pages after each commit. Crash recovery and
//! the replicated stream are checked against it.
//!
//! An LSN is a commit's number. A commit is first *logged*, and *confirmed* once its transaction has succeeded.

use crate::invariants::{Checked, Invariant, hold};
use highwater_base::Incarnation;
use highwater_sqlite::handover::Position;
use std::collections::BTreeMap;
use std::sync::Arc;

/// One page's bytes.
pub type Page = Arc<[u8]>;

/// A database's pages, in order.
pub type Image = Arc<Vec<Page>>;

/// A commit that a process has told its clients about.
#[derive(Debug, Clone)]
pub(super) struct Promise {
    pub stream: String,
    pub incarnation: Incarnation,
    /// The epoch of the process at the time.
    pub epoch: u64,
    pub position: Position,
    /// The database after that commit.
    pub image: Image,
}

/// The history of one local log.
#[derive(Debug, Default)]
pub struct Model {
    images: BTreeMap<u64, Image>,
    /// The commit that the log started from.
    pub base: u64,
    /// The last commit that was confirmed.
    pub last: u64,
    /// The last commit that a sync covered after it was confirmed, or that was sent.
    pub durable: u64,
    /// Whether the files were ever restored from an older copy.
    pub rewound: bool,
    /// The last position token that this log issued.
    pub(super) token: Option<Promise>,
    /// Its position when `synced()` last succeeded.
    pub(super) confirmed: Option<Promise>,
    /// Database states from earlier histories, whose requests may still arrive.
    earlier: Vec<BTreeMap<u64, Image>>,
}

impl Model {
    /// A log that starts from this database, durable.
    #[must_use]
    pub fn new(lsn: u64, image: Image) -> Self {
        Self { images: BTreeMap::from([(lsn, image)]), base: lsn, last: lsn, durable: lsn, ..Self::default() }
    }

    /// The database after a commit.
    #[must_use]
    pub fn image(&self, lsn: u64) -> Option<&Image> {
        self.images.get(&lsn)
    }

    /// The current database.
    #[must_use]
    pub fn current(&self) -> Image {
        self.images.get(&self.last).cloned().unwrap_or_default()
    }

    /// Records a logged commit. It counts once confirmed, but may also survive an earlier crash.
    pub fn logged(&mut self, image: Image) -> u64 {
        let lsn = self.last + 1;
        self.images.retain(|at, _| *at < lsn);
        self.images.insert(lsn, image);
        lsn
    }

    /// Records the states after another owner's commits, which a standby is about to append to its log.
    pub fn expect(&mut self, images: Vec<Image>) {
        self.images.extend((self.last + 1..).zip(images));
    }

    /// The logged commit is confirmed.
    pub fn confirmed(&mut self) {
        self.last += 1;
    }

    /// Drops the logged, unconfirmed commit.
    pub fn cut(&mut self) {
        self.images.retain(|at, _| *at <= self.last);
    }

    /// Everything confirmed is durable.
    pub fn synced(&mut self) {
        self.durable = self.last;
    }

    /// Checks that recovery produced `image` at commit `last`.
    /// # Errors
    /// `ConfirmedSurvives` if durable commits are missing, or if the database never had this state.
    pub fn recovered(&mut self, name: &str, last: u64, lost_power: bool, image: &Image) -> Checked {
        let least = if lost_power { self.durable } else { self.last };
        hold(Invariant::ConfirmedSurvives, last >= least, || {
            format!("{name} came back with {last} commits, {least} were durable (power lost: {lost_power})")
        })?;
        let expected = self.images.get(&last);
        hold(Invariant::ConfirmedSurvives, expected.is_some(), || {
            format!("{name} came back with {last} commits, more than were committed")
        })?;
        let differs = expected.and_then(|expected| difference(expected, image));
        hold(Invariant::ConfirmedSurvives, differs.is_none(), || {
            format!("{name} recovered a state that differs from commit {last}: {}", differs.unwrap_or_default())
        })?;
        self.last = last;
        self.durable = last;
        self.cut();
        Ok(())
    }

    /// Every state of the database, by commit.
    #[must_use]
    pub fn images(&self) -> &BTreeMap<u64, Image> {
        &self.images
    }

    /// How `image` differs from this log's state after a commit; `None` if it matches.
    #[must_use]
    pub fn differs(&self, lsn: u64, image: &Image) -> Option<String> {
        let expected = self.earlier.iter().chain([&self.images]).filter_map(|images| images.get(&lsn));
        let mut differences = expected.map(|expected| difference(expected, image));
        let first = differences.next().unwrap_or_else(|| Some("no such commit exists".to_owned()));
        if first.is_none() || differences.any(|differs| differs.is_none()) { None } else { first }
    }

    /// Rolls the model back to a restored backup.
    pub fn rewind(&mut self, images: BTreeMap<u64, Image>, last: u64, durable: u64) {
        self.earlier.push(std::mem::replace(&mut self.images, images));
        self.last = last;
        self.durable = durable;
        self.rewound = true;
    }
}

/// Describes the first difference between two databases.
#[must_use]
pub fn difference(expected: &Image, found: &Image) -> Option<String> {
    if expected.len() != found.len() {
        return Some(format!("it has {} pages instead of {}", found.len(), expected.len()));
    }
    let differs = expected.iter().zip(found.iter()).position(|(a, b)| !Arc::ptr_eq(a, b) && a != b);
    differs.map(|index| format!("page {} differs", index + 1))
}
