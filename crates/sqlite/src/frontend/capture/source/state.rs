//! What the reader knows of the source, beyond what it has handed over. This does no I/O.

use super::frames::Span;
use crate::local::engine::PageNumber;
use std::collections::BTreeSet;

pub(crate) enum State {
    /// These transactions are all that has happened.
    Following(Vec<Span>),
    /// Only a comparison can continue.
    Changed(Changes),
    /// Capture cannot continue.
    Ended {
        ending: Ending,
        /// What is still to be logged, in one of the other two states. `None` if it may not be this database's. It is
        /// read only if the file was deleted.
        rest: Option<Box<State>>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The file was renamed, deleted or replaced.
    Left { was_open: bool },
    /// The file is in place, but was emptied or holds another database.
    Overwritten { was_open: bool },
    /// The `-wal` or the `-shm` was deleted with commits that the file lacks, or under a connection that goes on. Or
    /// a recovery has dropped such commits, or the journal of an unfinished transaction was deleted.
    LogLost,
}

/// A write to the database file that neither a journal nor a checkpoint explains.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stray {
    #[default]
    None,
    /// SQLite writes like that in the journal modes `MEMORY` and `OFF`.
    MayBeCommit,
    /// The file was in WAL mode, and had no connection.
    WhileClosed,
    WhileOpen,
}

/// What a look at the database's lock has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Connections {
    /// None could have a log elsewhere. With `has_wal_mode`, the next one needs no switch to WAL mode.
    Visible { has_wal_mode: bool },
    /// One has the exclusive lock, and may have kept that since it switched to WAL mode. Only its next statement would
    /// then create the `-wal`, so no response may wait for that.
    MayHaveSwitched,
    /// One can write, and uses no log beside the file. SQLite is also in that state for a moment at each first open and
    /// last close.
    WithoutLog,
}

/// Where the source may differ from an earlier state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Changes {
    /// The pages that logs have named.
    pub pages: BTreeSet<PageNumber>,
    /// The smallest size that the database has had. Pages beyond it change without being named.
    pub size_min: Option<PageNumber>,
    /// SQLite may have written pages that no log names.
    pub has_miss: bool,
    pub stray: Stray,
    /// A log may have been deleted while it was still needed, as by `rm -r`.
    pub may_be_torn: bool,
}

impl Changes {
    pub fn miss() -> Self {
        Self { has_miss: true, ..Self::default() }
    }

    pub fn stray(stray: Stray) -> Self {
        Self { stray, ..Self::default() }
    }

    pub fn of_pages(pages: BTreeSet<PageNumber>) -> Self {
        Self { pages, ..Self::default() }
    }

    pub fn of_spans<'a>(spans: impl IntoIterator<Item = &'a Span>) -> Self {
        let mut changes = Self::default();
        for transaction in spans.into_iter().flat_map(|span| &span.transactions) {
            changes.pages.extend(transaction.frames.keys());
            changes.note_size(transaction.pages_after);
        }
        changes
    }

    pub fn torn() -> Self {
        Self { may_be_torn: true, ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.pages.is_empty() && self.size_min.is_none() && !self.needs_scan() && !self.may_be_torn
    }

    /// Whether any page may differ.
    pub fn needs_scan(&self) -> bool {
        self.has_miss || self.stray != Stray::None
    }

    pub fn names(&self, page: PageNumber) -> bool {
        self.pages.contains(&page) || self.size_min.is_some_and(|size| page > size)
    }

    pub fn note_size(&mut self, pages: PageNumber) {
        self.size_min = Some(self.size_min.map_or(pages, |size| size.min(pages)));
    }

    pub fn add(&mut self, other: &Self) {
        self.pages.extend(&other.pages);
        self.size_min = self.size_min.into_iter().chain(other.size_min).min();
        self.has_miss |= other.has_miss;
        self.stray = self.stray.max(other.stray);
        self.may_be_torn |= other.may_be_torn;
    }
}

impl State {
    pub fn push(&mut self, span: Span) {
        match self {
            Self::Following(spans) => spans.push(span),
            Self::Ended { rest: Some(rest), .. } => rest.push(span),
            _ => self.change(&Changes::of_spans([&span])),
        }
    }

    /// Waiting transactions are dropped too, because they may follow the change or belong to another database.
    pub fn change(&mut self, more: &Changes) {
        if let Self::Following(spans) = self {
            *self = Self::Changed(Changes::of_spans(&*spans));
        }
        match self {
            Self::Changed(changes) => changes.add(more),
            Self::Ended { rest: Some(rest), .. } => rest.change(more),
            _ => {}
        }
    }

    pub fn miss(&mut self) {
        self.change(&Changes::miss());
    }

    /// The first reason stays. Only a lost log can turn out to be the first step of a replacement.
    pub fn end(&mut self, ending: Ending) {
        match self {
            Self::Ended { ending: earlier @ Ending::LogLost, .. } => *earlier = ending,
            Self::Ended { .. } => {}
            _ => {
                let rest = std::mem::replace(self, Self::Following(Vec::new()));
                *self = Self::Ended { ending, rest: Some(Box::new(rest)) };
            }
        }
        if matches!(ending, Ending::Overwritten { .. }) {
            self.drop_rest();
        }
    }

    pub fn ending(&self) -> Option<Ending> {
        if let Self::Ended { ending, .. } = self { Some(*ending) } else { None }
    }

    pub fn rest(&mut self) -> Option<&mut Self> {
        if let Self::Ended { rest, .. } = self { rest.as_deref_mut() } else { None }
    }

    pub fn drop_rest(&mut self) {
        if let Self::Ended { rest, .. } = self {
            *rest = None;
        }
    }

    /// Whether frames that are read now could still be logged.
    pub fn takes_frames(&self) -> bool {
        !matches!(self, Self::Ended { rest: None, .. })
    }

    pub fn needs_scan(&self) -> bool {
        matches!(self, Self::Changed(changes) if changes.needs_scan())
    }

    pub fn spans(&self) -> &[Span] {
        match self {
            Self::Following(spans) => spans,
            Self::Ended { rest: Some(rest), .. } => rest.spans(),
            _ => &[],
        }
    }

    /// Whether no waiting frame needs to stay in the `-wal`.
    pub fn is_copied(&self) -> bool {
        self.spans().iter().all(Span::is_copied)
    }

    pub fn changes(&self) -> Changes {
        match self {
            Self::Following(spans) => Changes::of_spans(spans),
            Self::Changed(changes) => changes.clone(),
            Self::Ended { .. } => Changes::miss(),
        }
    }

    /// Hands everything so far to a comparison.
    pub fn cut(&mut self) -> Changes {
        assert!(self.ending().is_none(), "a source that has ended is not read again");
        std::mem::replace(self, Self::Following(Vec::new())).changes()
    }
}

/// The writer of the first write that no log covers, since the last state that was logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StrayWriter {
    None,
    /// The writer has the file open, and nothing else is known yet.
    Unexamined,
    /// The writer has opened the file as SQLite never does.
    Copying,
    /// The writer has the file open, as SQLite would.
    Connected,
    /// The writer has closed the file, or SQLite has used the file since.
    Done,
}

impl StrayWriter {
    pub fn is_open(self) -> bool {
        matches!(self, Self::Unexamined | Self::Copying | Self::Connected)
    }
}
