//! The service of the PDS's Raft group.
//!
//! The *writer*, the PDS code on the leader, builds, signs and numbers records; every replica applies them. The writer
//! must hold the latest *session* to propose, and a session ends with the leader's term.

pub(crate) mod machine;

use crate::api::Unavailable;
use crate::api::pds::{PdsRequest, Session};
use crate::runtime::answer::Answer;
use crate::runtime::error::PartitionError;
use crate::runtime::input::Output;
use crate::runtime::partition::Partition;
use crate::runtime::replay::StateMachine;
use crate::runtime::request::{Failure, Request};
use crate::runtime::service::{Applied, Context, Service};
use highwater_base::planted::{Bug, active};
use highwater_consensus::{Entry, ReadConfirmed};
use highwater_wal::Location;
use machine::PdsState;
use std::collections::BTreeMap;

const FAILURE: Failure = |why| Answer::Pds(Err(why));

pub(crate) struct Pds<T> {
    pub partition: Partition<T>,
    pub state: PdsState,
    /// The latest session. It is valid only in its term.
    latest: Session,
    /// Requests to confirm the session, which will share the next round of heartbeats.
    unconfirmed: Vec<T>,
    /// The requests whose round of heartbeats is in flight, by its ReadIndex context.
    confirming: BTreeMap<u64, Vec<T>>,
    /// Checkpoints since the replica was opened.
    pub checkpoints: u64,
}

impl<T> Pds<T> {
    pub fn new(partition: Partition<T>, state: PdsState) -> Self {
        let latest = Session { term: 0, number: 0 };
        Self { partition, state, latest, unconfirmed: Vec::new(), confirming: BTreeMap::new(), checkpoints: 0 }
    }

    /// The term in which this replica leads at this very moment.
    pub fn leading_term(&self) -> Option<u64> {
        let is_current = |term: &u64| self.partition.replication.current_term() == Some(*term);
        self.partition.serving.filter(|term| self.partition.is_running() && is_current(term))
    }

    /// The session that may propose.
    pub fn session(&self) -> Option<Session> {
        if active(Bug::AcceptStaleSession) {
            return self.leading_term().map(|_| self.latest);
        }
        Some(self.latest).filter(|latest| self.leading_term() == Some(latest.term))
    }

    fn attach(&mut self) -> Result<Session, Unavailable> {
        let term = self.leading_term().filter(|_| self.partition.proposals.is_empty());
        self.latest = Session { term: term.ok_or(self.partition.no_leader())?, number: self.latest.number + 1 };
        Ok(self.latest)
    }

    fn propose(&mut self, token: T, entries: Vec<Vec<u8>>, cx: &mut Context<'_, T>) {
        let mut caller = Some((token, FAILURE));
        let count = entries.len();
        let mut proposed = 0;
        for entry in entries {
            let waiting = if proposed + 1 == count { &mut caller } else { &mut None };
            if self.partition.propose(entry, waiting, cx.uncommitted).is_none() {
                break;
            }
            proposed += 1;
        }
        if let Some((token, _)) = caller {
            let unknown = Unavailable::OutcomeUnknown { leadership_lost: true };
            cx.out
                .push(Output::Answer(token, FAILURE(if proposed == 0 { self.partition.no_leader() } else { unknown })));
        }
    }
}

fn respond<T>(tokens: Vec<T>, result: &Result<Session, Unavailable>, out: &mut Vec<Output<T>>) {
    for token in tokens {
        out.push(Output::Answer(token, Answer::Pds(result.clone())));
    }
}

impl<T> Service<T> for Pds<T> {
    fn partition(&self) -> &Partition<T> {
        &self.partition
    }

    fn partition_mut(&mut self) -> &mut Partition<T> {
        &mut self.partition
    }

    fn machine(&mut self) -> &mut dyn StateMachine {
        &mut self.state
    }

    fn request(&mut self, token: T, request: Request, cx: &mut Context<'_, T>) -> bool {
        let current = self.session();
        match request {
            Request::Pds { request: PdsRequest::Attach } => {
                let attached = self.attach();
                cx.out.push(Output::Answer(token, Answer::Pds(attached)));
            }
            Request::Pds { request: PdsRequest::Commit { session, entries, .. } } if current == Some(session) => {
                self.propose(token, entries, cx)
            }
            Request::Pds { request: PdsRequest::Confirm(session) } if current == Some(session) => {
                self.unconfirmed.push(token)
            }
            Request::Pds { .. } => cx.out.push(Output::Answer(token, FAILURE(self.partition.no_leader()))),
            other => cx.reject_misrouted(token, &other),
        }
        true
    }

    fn apply(&mut self, entry: &Entry, location: Location, _: &mut Context<'_, T>) -> Result<Applied, PartitionError> {
        self.state.apply(entry, location, &mut self.partition.store)?;
        Ok(Applied::Done(Some(Answer::Pds(Ok(self.latest)))))
    }

    fn step_down(&mut self, why: &Unavailable, out: &mut Vec<Output<T>>) {
        let mut waiting = std::mem::take(&mut self.unconfirmed);
        waiting.extend(std::mem::take(&mut self.confirming).into_values().flatten());
        respond(waiting, &Err(why.clone()), out);
    }

    fn begin_turn(&mut self, cx: &mut Context<'_, T>) {
        if self.unconfirmed.is_empty() {
            return;
        }
        let waiting = std::mem::take(&mut self.unconfirmed);
        match self.partition.confirm() {
            Some(context) => {
                self.confirming.insert(context, waiting);
            }
            None => respond(waiting, &Err(self.partition.no_leader()), cx.out),
        }
    }

    /// The writer acknowledges only what its own state holds, so a read need not wait for an index.
    fn reads_confirmed(&mut self, confirmed: &[ReadConfirmed], lost: &[u64], out: &mut Vec<Output<T>>) {
        for read in confirmed {
            respond(self.confirming.remove(&read.context).unwrap_or_default(), &Ok(self.latest), out);
        }
        for context in lost {
            respond(self.confirming.remove(context).unwrap_or_default(), &Err(self.partition.no_leader()), out);
        }
    }

    fn end_turn(&mut self, _: &mut Context<'_, T>) {}

    fn checkpointed(&mut self) {
        self.checkpoints += 1;
    }
}
