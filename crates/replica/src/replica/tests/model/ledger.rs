//! Tracks what became of each write, and checks the safety properties.

use crate::replica::tests::node::Writes;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Violation {
    /// A primary lacks an acknowledged write, and its election had no reason to drop it.
    LostWrite,
    /// A replica discarded an acknowledged write without keeping it for the operator.
    SilentDiscard,
    /// A replica was kept, or an election recorded possible loss, without cause.
    FalseAlarm,
    /// A write was acknowledged before `numSync + 1` disks had it.
    TooFewCopies,
    /// Two logs differ at or before an entry with the same epoch and LSN.
    LogsDiffer,
    /// An election did not end although `numReplicas - numSync` replicas had sealed.
    NeedlessWait,
    /// The spool does not return to full service once the faults end.
    NoRecovery,
    /// An assertion failed.
    Panic,
}

#[derive(Debug, Clone, Default, Hash)]
pub struct Ledger {
    proposed: Writes,
    pub acknowledged: Writes,
    /// The writes that the winner of a later election lacked.
    pub dropped: Writes,
    /// Those of them that the protocol may lose.
    excused: Writes,
    accepted_loss: bool,
    pub rolled_back: bool,
    pub lost_disk: bool,
    pub violation: Option<Violation>,
}

impl Ledger {
    pub fn require(&mut self, holds: bool, violation: Violation) {
        if !holds {
            self.violation.get_or_insert(violation);
        }
    }

    pub fn next_write(&self) -> Writes {
        self.proposed + 1
    }

    /// Notes the next write. `is_deposed`: its primary already has a successor.
    pub fn propose(&mut self, is_deposed: bool) {
        let write = self.next_write();
        self.proposed |= write;
        if is_deposed {
            self.drop_writes(write, if self.accepted_loss || self.rolled_back { write } else { 0 });
        }
    }

    pub fn acknowledge(&mut self, writes: Writes) {
        self.acknowledged |= writes;
        self.check_losses();
    }

    /// A disk that forgets its promise lets a deposed primary acknowledge writes.
    pub fn roll_back(&mut self) {
        self.rolled_back = true;
        self.excused |= self.dropped;
    }

    /// Notes an election, with the writes of its winner and of all sealed replicas. Whatever the fault, it must not drop
    /// a write that one of them holds.
    pub fn elect(&mut self, winner: Writes, sealed: Writes, possible_loss: bool) {
        self.accepted_loss |= possible_loss;
        self.drop_writes(self.proposed & !winner, if possible_loss || self.rolled_back { !sealed } else { 0 });
    }

    fn drop_writes(&mut self, writes: Writes, excusable: Writes) {
        self.dropped |= writes;
        self.excused |= writes & excusable;
        self.check_losses();
    }

    fn check_losses(&mut self) {
        self.require(self.acknowledged & self.dropped & !self.excused == 0, Violation::LostWrite);
    }

    /// Notes writes that a replica deletes. After a rollback, it can only protect those that it has seen committed.
    pub fn discard(&mut self, writes: Writes, known: Writes) {
        let protected = if self.rolled_back { known } else { known | self.acknowledged };
        self.require(writes & protected == 0, Violation::SilentDiscard);
    }

    pub fn keep_copy(&mut self) {
        self.require(self.accepted_loss || self.rolled_back, Violation::FalseAlarm);
    }
}
