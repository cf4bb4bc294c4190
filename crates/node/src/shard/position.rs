//! Tells the off-site backup how far a partition is, so that an unchanged one needs no checkpoint.

use super::{Answer, Output, ShardCore, Slot, Token};
use crate::api::Unavailable;
use crate::api::offsite::{History, Origin, Position};
use highwater_base::planted::{Bug, active};

impl<T: Token> ShardCore<T> {
    pub(super) fn confirm_leader(&mut self, token: T, number: u32, out: &mut Vec<Output<T>>) {
        let rejection = self.rejection(number);
        if rejection.is_none()
            && let Some(partition) = self.running_mut(number)
            && let Some(context) = partition.confirm()
        {
            partition.leader_checks.insert(context, token);
            self.dirty.insert(number);
        } else {
            let why = rejection.unwrap_or(Unavailable::NoLeader { group: number });
            out.push(Output::Answer(token, Answer::Topology(Err(why))));
        }
    }

    /// The position of a partition that this node serves. After `Request::ConfirmLeader` has succeeded, it covers every
    /// write that was acknowledged before that request.
    #[must_use]
    pub fn position(&self, number: u32) -> Option<Position> {
        let partition = self.running(number)?;
        let origin = Origin {
            process: self.cluster.process,
            replica: partition.replica.0,
            opened_at: partition.position_at_open,
            term: partition.serving?,
        };
        let history = self.slots.get(&number).and_then(Slot::streams).map(|streams| {
            let machine = &streams.state.machine;
            History { restores: machine.history_events(), nonce: machine.history_nonce().unwrap_or(0) }
        });
        let applied = partition.replication.status().applied;
        let heartbeats = if active(Bug::OffsiteUploadsWhenIdle) { 0 } else { partition.heartbeats };
        let written = applied.saturating_sub(heartbeats);
        Some(Position {
            origin,
            applied,
            written,
            history: history.unwrap_or_default(),
            is_corrupt: partition.corrupt_since.is_some(),
        })
    }

    /// The term in which this node leads the control group, and so runs the off-site backup. A single node always
    /// runs it, even with a corrupt control group.
    #[must_use]
    pub fn offsite_term(&self) -> Option<u64> {
        if self.is_member() { self.running(self.control_number())?.serving } else { Some(0) }
    }

    /// A position that stands for a PDS without any running replica. Its files do not change.
    pub(crate) fn stopped_pds_position(&self) -> Option<Position> {
        let runs_elsewhere =
            self.routes().topology.replicates_pds() || self.routes().leaders.contains_key(&self.pds_number());
        let origin = Origin { process: self.cluster.process, ..Origin::default() };
        (!runs_elsewhere && self.pds_replica().is_none()).then(|| Position { origin, ..Position::default() })
    }
}
