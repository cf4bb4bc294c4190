//! A *draft* is a PDS transaction whose firehose events have no sequence numbers yet.
//!
//! It lists state changes (*facts*), events and new repository heads. The writer numbers the events in commit order and
//! encodes the draft as one WAL record.

use crate::account::{Account, AccountId, Head};
use crate::frame::{Unnumbered, stored};
use crate::record::{self, Fact};
use crate::sequence::{Exhausted, Sequence};
use crate::time::Micros;
use bytes::Bytes;
use highwater_base::codec::Writer;
use std::ops::Range;

/// The size of a record's header: version and timestamp.
const RECORD_HEAD_BYTES: usize = 10;

/// One part of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// A state change.
    Fact(Fact),
    /// A firehose event.
    Frame(AccountId, Unnumbered),
    /// A new head whose blocks are in the CAR file of the preceding event.
    Sent {
        /// The account.
        account: AccountId,
        /// The head.
        head: Head,
        /// The range of that CAR file that the server stores.
        stored: Range<usize>,
    },
    /// A new head without an event, with its blocks as CAR sections.
    Alone {
        /// The account.
        account: AccountId,
        /// The head.
        head: Head,
        /// The blocks.
        sections: Bytes,
    },
    /// Blocks copied by compaction, or added by a repository import.
    Copied {
        /// The account.
        account: AccountId,
        /// The blocks, as CAR sections.
        sections: Bytes,
        /// Set on the last chunk, to release the blocks below this offset.
        front: Option<u64>,
    },
}

/// A transaction. It becomes one WAL record and is applied atomically.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Draft {
    /// Its timestamp.
    pub at: Micros,
    /// Its parts, in order.
    pub parts: Vec<Part>,
}

impl Draft {
    /// An empty transaction.
    #[must_use]
    pub fn new(at: Micros) -> Self {
        Self { at, parts: Vec::new() }
    }

    /// Adds a fact.
    #[must_use]
    pub fn fact(mut self, fact: Fact) -> Self {
        self.parts.push(Part::Fact(fact));
        self
    }

    /// Adds a frame.
    #[must_use]
    pub fn frame(mut self, account: AccountId, frame: Unnumbered) -> Self {
        self.parts.push(Part::Frame(account, frame));
        self
    }

    /// Adds a part.
    #[must_use]
    pub fn part(mut self, part: Part) -> Self {
        self.parts.push(part);
        self
    }

    /// Whether it has any firehose events.
    #[must_use]
    pub fn has_frames(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Frame(..)))
    }

    /// An upper estimate of the record's size, unless a fact is unusually long.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let part = |part: &Part| match part {
            Part::Frame(_, frame) => frame.bytes_max() + 40,
            Part::Alone { sections, .. } | Part::Copied { sections, .. } => sections.len() + 200,
            Part::Fact(Fact::Private(_, name, value)) => name.len() + value.len() + 200,
            Part::Fact(Fact::ServerValue(value)) => value.name.len() + value.bytes.len() + 200,
            Part::Fact(_) | Part::Sent { .. } => 200,
        };
        self.parts.iter().map(part).sum()
    }

    /// Assigns sequence numbers and encodes the WAL record. Call this in commit order.
    /// # Errors
    /// [`Exhausted`]. Any numbers already assigned are skipped.
    ///
    /// # Panics
    /// If a [`Part::Sent`] has no preceding event.
    pub fn number(&self, sequence: &mut Sequence) -> Result<Bytes, Exhausted> {
        // Size the buffer closely, because frames keep it alive while they are in memory.
        let mut out = Writer::with_capacity(self.bytes() + RECORD_HEAD_BYTES);
        record::encode_start(self.at, &mut out);
        let (mut frame, mut archive) = (Vec::new(), None);
        for part in &self.parts {
            match part {
                Part::Fact(fact) => {
                    // Later events, including those in the same batch, must be numbered above the new floor.
                    if let Fact::Floor(floor) = fact {
                        sequence.skip_through(*floor);
                    }
                    record::encode_fact(fact, &mut out);
                }
                Part::Frame(account, unnumbered) => {
                    let seq = sequence.take()?;
                    frame.clear();
                    let inside = unnumbered.write(seq, &mut frame);
                    let start = record::encode_event((seq, self.at, *account), (unnumbered.kind, &frame), &mut out);
                    archive = Some(start + inside);
                }
                Part::Sent { account, head, stored: part } => {
                    let archive = archive.expect("a sent head has its frame before it");
                    record::encode_sent(*account, head, &stored(archive, part), &mut out);
                }
                Part::Alone { account, head, sections } => record::encode_alone(*account, head, sections, &mut out),
                Part::Copied { account, sections, front } => {
                    record::encode_copied(*account, *front, sections, &mut out);
                }
            }
        }
        Ok(out.into_vec().into())
    }
}

impl Account {
    /// Applies a draft to this row as the state later will, so that the next transaction can be built before this one
    /// is durable.
    pub fn advance(&mut self, draft: &Draft) {
        for part in &draft.parts {
            match part {
                Part::Fact(fact) => self.advance_fact(fact),
                Part::Frame(..) => {}
                Part::Sent { account, head, stored } if *account == self.id => {
                    self.head = Some(*head);
                    self.blocks.append(stored.len() as u64);
                }
                Part::Alone { account, head, sections } if *account == self.id => {
                    self.head = Some(*head);
                    self.blocks.append(sections.len() as u64);
                }
                Part::Copied { account, sections, front } if *account == self.id => {
                    self.blocks.append(sections.len() as u64);
                    let front = if self.standing.erased { Some(self.blocks.end) } else { *front };
                    if let Some(front) = front.filter(|front| *front > self.blocks.front) {
                        self.blocks.release(front);
                    }
                }
                Part::Sent { .. } | Part::Alone { .. } | Part::Copied { .. } => {}
            }
        }
    }

    fn advance_fact(&mut self, fact: &Fact) {
        match fact {
            Fact::Created(account) if account.id == self.id => self.clone_from(account),
            Fact::Standing(id, flags) if *id == self.id => self.set_flags(*flags),
            Fact::Announced(id, position) if *id == self.id => self.announced = Some(*position),
            Fact::Handle(id, handle) if *id == self.id => self.handle = handle.clone(),
            Fact::Key(id, key) if *id == self.id => self.key = key.clone(),
            Fact::HeadSent(id, rev) if *id == self.id => self.note_sent(*rev),
            Fact::Credentials(id, change) if *id == self.id => self.credentials.apply(change),
            _ => {}
        }
    }
}
