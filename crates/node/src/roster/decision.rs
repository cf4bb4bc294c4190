//! Distinguishes a member that has moved from a copy of its disk.

/// How long a member must be silent beside a claimant before it counts as moved.
const MOVE_MS: u64 = 3_000;

/// The same for a node that sees no control leader, and so decides alone.
pub(super) const LONE_MOVE_MS: u64 = 10_000;

/// Where the member is expected, compared with the claimant's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Membership {
    /// This node already looks for it there.
    KnownThere,
    /// Only the control group has it there.
    RecordedThere,
    Elsewhere,
    /// This node has not heard of the member yet.
    Unknown,
}

/// What a node knows about one claimant, and about the member that it claims to be.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub membership: Membership,
    /// The claimant has connected recently.
    pub is_running: bool,
    /// Its data directory says that it is a copy.
    pub is_marked_copy: bool,
    /// This node has heard it and the member side by side.
    pub has_overlapped: bool,
    /// It has not joined up with copies of other members.
    pub agrees_on_members: bool,
    /// The setting `peers` allows its address.
    pub is_listed: bool,
    /// This node hears the member.
    pub member_is_up: bool,
    /// Any running node hears the member.
    pub member_is_heard: bool,
    pub member_silent_ms: u64,
    pub has_control_leader: bool,
    /// The control group cannot decide, and the member is not thought to run behind a partition.
    pub may_follow_alone: bool,
}

/// What to do about a claimant. To follow it is to dial its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Wait,
    /// Ask the control group to record its address.
    ProposeMove,
    /// The control group has chosen it over any other process.
    FollowRecorded,
    FollowNewMember,
    /// Accept its move without a majority.
    FollowAlone,
}

impl Decision {
    pub fn follows(self) -> bool {
        matches!(self, Self::FollowRecorded | Self::FollowNewMember | Self::FollowAlone)
    }
}

pub(super) fn decide(facts: &Facts) -> Decision {
    assert!(!(facts.has_control_leader && facts.may_follow_alone), "a node with a leader never decides alone");
    if !facts.is_running || facts.is_marked_copy || facts.membership == Membership::KnownThere {
        return Decision::Wait;
    }
    // The control group breaks a tie, so that all members count the same machine.
    if facts.has_control_leader && facts.membership == Membership::RecordedThere {
        return Decision::FollowRecorded;
    }
    // A disk that has moved never runs beside its member, and holds no writes of other copies.
    if facts.has_overlapped || facts.member_is_up || !facts.agrees_on_members {
        return Decision::Wait;
    }
    if facts.membership == Membership::Unknown {
        return if facts.is_listed || facts.member_is_heard { Decision::FollowNewMember } else { Decision::Wait };
    }
    if facts.may_follow_alone && facts.member_silent_ms >= LONE_MOVE_MS {
        return Decision::FollowAlone;
    }
    if facts.has_control_leader && facts.member_silent_ms >= MOVE_MS && !facts.member_is_heard {
        return Decision::ProposeMove;
    }
    Decision::Wait
}
