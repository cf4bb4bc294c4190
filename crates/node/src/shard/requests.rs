//! Routes each request to the service of its partition.

use super::{Answer, Now, Output, Place, Proposal, ShardCore, Slot, Token};
use crate::api::GroupState;
use crate::api::Unavailable;
use crate::api::route::group_of;
use crate::runtime::service::{Context, Service as _};
use crate::services::streams::{PendingRead, Query, Streams};
use highwater_queue::{Machine, Request};
use highwater_store::{Found, LookupError, Store};
use std::ops::Range;

impl<T: Token> ShardCore<T> {
    /// Why a partition takes no request on this node, if it does not.
    pub(super) fn refusal(&self, number: u32) -> Option<Unavailable> {
        let partition = self.running(number).filter(|_| self.failed.is_none());
        let refusal = partition.map_or(Some(Unavailable::ApplyStopped), |partition| partition.refusal());
        // In a cluster, another replica can take over.
        refusal.map(|why| if self.is_member() { Unavailable::NoLeader { group: number } } else { why })
    }

    /// Why each group of the streams takes no request now, if it does not.
    #[must_use]
    pub fn refusals(&self) -> Vec<Option<Unavailable>> {
        (0..self.groups()).map(|number| self.refusal(number)).collect()
    }

    /// Whether [`Self::refusals`] may have changed since the last call.
    pub fn take_refusals_changed(&mut self) -> bool {
        std::mem::take(&mut self.refusals_changed)
    }

    fn streams(&mut self, number: u32) -> Result<&mut Streams<T>, Unavailable> {
        match (self.refusal(number), self.slots.get_mut(&number)) {
            (None, Some(Slot::Streams(streams))) => Ok(streams),
            (refusal, _) => Err(refusal.unwrap_or(Unavailable::ApplyStopped)),
        }
    }

    /// The machine and the store of a stream group that this node leads.
    pub(crate) fn led_streams(&self, number: u32) -> Result<(&highwater_stream::Machine, &Store), Unavailable> {
        self.led(number).map(|streams| (&streams.state.machine, &streams.partition.store))
    }

    pub(crate) fn led(&self, number: u32) -> Result<&Streams<T>, Unavailable> {
        match (self.refusal(number), self.slots.get(&number).and_then(Slot::streams)) {
            (None, Some(streams)) => Ok(streams),
            (refusal, _) => Err(refusal.unwrap_or(Unavailable::ApplyStopped)),
        }
    }

    pub(super) fn propose(&mut self, token: T, mut proposal: Proposal, now: Now, out: &mut Vec<Output<T>>) {
        let number = proposal.partition(self.groups());
        let member = self.is_member();
        let refusal = self.pressure(proposal.record.len() as u64, proposal.makes_room).or_else(|| self.refusal(number));
        let mut caller = Some((token, proposal.failure()));
        if refusal.is_none()
            && let Some(slot) = self.slots.get_mut(&number)
        {
            if let (Slot::Streams(streams), Place::Stream(path)) = (&mut *slot, &proposal.place) {
                // The stream is loaded while the WAL is synced.
                streams.prefetch(path);
                if member {
                    streams.stamp(&mut proposal.record, now);
                }
            }
            if let Some(partition) = slot.running_mut() {
                partition.propose(proposal.record, &mut caller, &mut self.uncommitted_bytes);
            }
            self.dirty.insert(number);
        }
        if let Some((token, failure)) = caller {
            out.push(Output::Answer(token, failure(refusal.unwrap_or(Unavailable::NoLeader { group: number }))));
        }
    }

    pub(super) fn query(&mut self, token: T, question: Query, now: Now, out: &mut Vec<Output<T>>) {
        let number = group_of(question.path(), self.groups()).0;
        let asked = PendingRead { token, question };
        match self.streams(number) {
            Ok(streams) => {
                let due = streams.query(asked, now, out);
                if due {
                    self.dirty.insert(number);
                }
            }
            Err(why) => out.push(asked.refuse(why)),
        }
    }

    pub(super) fn queue(
        &mut self,
        token: T,
        spool: u32,
        queue: &str,
        request: Request,
        now: Now,
        out: &mut Vec<Output<T>>,
    ) {
        self.refresh_aggregates();
        let number = self.groups() + spool;
        let waiters_left = &mut self.options.live_reads_max.saturating_sub(self.live_reads());
        let pressure = self.queue_pressure(&request);
        let protocol = self.routes().topology.version();
        let refusal = self.refusal(number).filter(|_| !self.takes_without_majority(number, queue, &request));
        let why = match (refusal.or(pressure), self.slots.get_mut(&number)) {
            (None, Some(Slot::Queues(queues))) => {
                let waiting = queues.waiting();
                let uncommitted = &mut self.uncommitted_bytes;
                let mut cx =
                    Context { now, uncommitted, waiters_left, may_write: true, may_free: true, may_expire: false, out };
                queues.set_protocol(protocol);
                queues.request(token, queue, request, &mut cx);
                if queues.waiting() != waiting {
                    self.aggregates.invalidate();
                }
                self.dirty.insert(number);
                return;
            }
            (None, _) | (_, None | Some(Slot::Down(GroupState::Starting))) => Unavailable::NoLeader { group: number },
            (Some(why), _) => why,
        };
        out.push(Output::Answer(token, Answer::Queue(Err(why))));
    }

    fn takes_without_majority(&self, number: u32, queue: &str, request: &Request) -> bool {
        let Some(Slot::Queues(queues)) = self.slots.get(&number) else { return false };
        self.failed.is_none() && queues.partition.is_running() && queues.takes_without_majority(queue, request)
    }

    /// The spool copies on this node: each spool's number, its queues, and whether the copy is the primary.
    pub fn spools(&self) -> impl Iterator<Item = (u32, &Machine, bool)> {
        self.slots.iter().filter_map(|(number, slot)| {
            let Slot::Queues(queues) = slot else { return None };
            Some((number - self.groups(), &queues.machine, queues.partition.refusal().is_none()))
        })
    }

    pub(super) fn locate(&mut self, token: T, path: &str, object: u64, range: Range<u64>, out: &mut Vec<Output<T>>) {
        let number = group_of(path, self.groups()).0;
        match self.streams(number) {
            Ok(streams) => streams.locate_object(token, object, range, out),
            Err(why) => out.push(Output::Answer(token, Answer::Located(Err(why)))),
        }
        self.dirty.insert(number);
    }

    pub(super) fn loaded(
        &mut self,
        number: u32,
        result: Result<Vec<Found>, LookupError>,
        took_us: u64,
        now: Now,
        out: &mut Vec<Output<T>>,
    ) {
        self.loading.remove(&number);
        self.dirty.insert(number);
        if let Some(Slot::Streams(streams)) = self.slots.get_mut(&number)
            && streams.partition.is_running()
            && let Err(reason) = streams.end_load(result, took_us, now.monotonic)
        {
            self.stop(number, reason, out);
        }
    }
}
