//! The deliverable messages of one queue, and the order in which they are delivered.
//!
//! Messages wait in *subqueues*: one for each tenant and priority, and another for those that came back from a
//! receiver. In a standard queue each group is a tenant; an ordered queue has one tenant. Within the highest priority,
//! the tenant with the fewest messages in flight goes first, and subqueues that tie are served round-robin. So neither
//! a backlog, nor slow jobs, nor a failing message starves the rest. A tenant that is passed over for its messages in
//! flight still gets extra deliveries (see `shares`).

use crate::garbage::Garbage;
use crate::limits::PRIORITY_MAX;
use crate::packed_set::PackedSet;
use crate::shares::Shares;
use crate::tenant::{SUBQUEUES_PER_TENANT, Tenant};
use std::collections::BTreeMap;
use std::ops::Range;

/// The subqueue for new messages without a group or a priority. It also stands for the plain messages, which are in no
/// index.
const MAIN: u64 = 0;

/// How often a message can come back before it loses one level of priority each time.
const RETURNS_AT_FULL_PRIORITY: u64 = 2;

#[derive(Debug, Clone, Copy)]
struct Subqueue {
    number: u64,
    round: u64,
    /// Its first message when it joined the round, so that older messages go first within a round.
    id: u64,
}

impl Subqueue {
    fn tenant(self) -> Tenant {
        Tenant::of_subqueue(self.number)
    }

    /// 0 for the highest priority.
    fn rank(self) -> u64 {
        u64::from(PRIORITY_MAX) - self.number % SUBQUEUES_PER_TENANT / 2
    }

    fn is_for_returned(self) -> bool {
        self.number % 2 == 1
    }

    /// When it is served. The lowest goes first.
    fn turn(self, in_flight: u64) -> [u64; 5] {
        [self.rank(), in_flight, self.round, self.id, self.number]
    }
}

/// A message that could be delivered next.
type Candidate = (Subqueue, u64);

#[derive(Debug, Default)]
pub(crate) struct Ready {
    /// The round of the latest delivery.
    round: u64,
    /// The round of the main subqueue; `None` while it is empty.
    main_round: Option<u64>,
    /// The fields of each other subqueue that has messages.
    subqueues: PackedSet<3>,
    /// The turns of those that belong to a group.
    turns: PackedSet<5>,
    /// Pairs of a subqueue and a message ID.
    messages: PackedSet<2>,
    returned: PackedSet<1>,
    /// For a subqueue of returned messages, the IDs that are left of its current pass. Each is served once in a pass.
    passes: BTreeMap<u64, Range<u64>>,
    pub shares: Shares,
    /// For each rank, the last tenant that was examined for an extra delivery.
    examined: Option<Box<[Tenant; PRIORITY_MAX as usize + 1]>>,
}

impl Ready {
    fn subqueues(&self, tenant: Tenant) -> impl Iterator<Item = Subqueue> {
        let rows = self.subqueues.iter_from([tenant.0, 0, 0]);
        rows.map(|[number, round, id]| Subqueue { number, round, id }).take_while(move |one| one.tenant() == tenant)
    }

    fn main(&self) -> Subqueue {
        Subqueue { number: MAIN, round: self.main_round.unwrap_or(self.round + 1), id: 0 }
    }

    fn subqueue_of(&self, tenant: Tenant, id: u64) -> Option<Subqueue> {
        self.subqueues(tenant).chain([self.main()]).find(|subqueue| self.messages.contains([subqueue.number, id]))
    }

    fn first_from(&self, subqueue: u64, from: u64) -> Option<u64> {
        let [number, id] = self.messages.first_from([subqueue, from])?;
        (number == subqueue).then_some(id)
    }

    fn schedule(&mut self, subqueue: Subqueue) {
        self.subqueues.insert([subqueue.number, subqueue.round, subqueue.id]);
        if subqueue.tenant() != Tenant::UNGROUPED {
            self.turns.insert(subqueue.turn(self.in_flight(subqueue.tenant())));
        }
    }

    fn unschedule(&mut self, subqueue: Subqueue) {
        self.subqueues.remove([subqueue.number, subqueue.round, subqueue.id]);
        self.turns.remove(subqueue.turn(self.in_flight(subqueue.tenant())));
    }

    fn in_flight(&self, tenant: Tenant) -> u64 {
        self.shares.in_flight(tenant)
    }

    pub fn add_in_flight(&mut self, tenant: Tenant, change: i32) {
        let (old, new) = self.shares.add_in_flight(tenant, change);
        if tenant == Tenant::UNGROUPED {
            return;
        }
        let subqueues = Vec::from_iter(self.subqueues(tenant));
        for subqueue in &subqueues {
            self.turns.insert(subqueue.turn(new));
            self.turns.remove(subqueue.turn(old));
        }
        if new == 0 {
            self.shares.forget_if_idle(tenant, !subqueues.is_empty());
        }
    }

    pub fn contains(&self, id: u64, tenant: Tenant) -> bool {
        self.subqueue_of(tenant, id).is_some()
    }

    /// The first message of each of a group's subqueues.
    pub fn first_messages(&self, tenant: Tenant) -> impl Iterator<Item = u64> {
        self.subqueues(tenant).filter_map(|subqueue| self.first_from(subqueue.number, 0))
    }

    /// Adds a message that has come back from a receiver `returns` times. `ordered` is the queue's setting.
    pub fn insert(&mut self, id: u64, tenant: Tenant, priority: u8, ordered: bool, returns: u64) {
        let returned = returns > 0;
        if returned {
            self.returned.insert([id]);
        }
        let levels_lost = returns.saturating_sub(RETURNS_AT_FULL_PRIORITY);
        let priority = u64::from(priority.min(PRIORITY_MAX)).saturating_sub(levels_lost);
        let number = tenant.0 + 2 * priority + u64::from(returned);
        if number != MAIN && self.subqueues.first_from([number, 0, 0]).is_none_or(|[found, ..]| found != number) {
            // As in SQS, an ordered group that comes back lets a waiting group go first.
            let round = self.round + if returned && ordered { 2 } else { 1 };
            self.schedule(Subqueue { number, round, id });
        }
        self.messages.insert([number, id]);
    }

    pub fn remove(&mut self, id: u64, tenant: Tenant) {
        let Some(subqueue) = self.subqueue_of(tenant, id) else { return };
        self.returned.remove([id]);
        self.messages.remove([subqueue.number, id]);
        if subqueue.number != MAIN && self.first_from(subqueue.number, 0).is_none() {
            self.unschedule(subqueue);
            self.passes.remove(&subqueue.number);
            let has_backlog = self.subqueues(tenant).next().is_some();
            self.shares.forget_if_idle(tenant, has_backlog);
        }
    }

    /// The messages that may have been due for longer than their retention has run.
    pub fn oldest_retried_or_unblocked(&self) -> impl Iterator<Item = u64> {
        let subqueues = self.subqueues(Tenant::UNGROUPED).chain([self.main()]);
        subqueues.filter_map(|subqueue| self.first_from(subqueue.number, 0)).chain(self.returned.ids_from(0).next())
    }

    /// Chooses the next message, and ends its subqueue's turn. `plain` is the first plain message that was not
    /// delivered yet. A group with `group_limit` messages in flight is passed over. The caller removes the message.
    pub fn choose(&mut self, plain: Option<u64>, group_limit: u64, monotonic: u64) -> Option<u64> {
        let first_of_main = self.first_from(MAIN, 0).into_iter().chain(plain).min();
        self.main_round = first_of_main.map(|_| self.main().round);
        let main = first_of_main.map(|id| (self.main(), id));
        if self.subqueues.is_empty() {
            return Some(self.serve(main?));
        }
        let others = self.subqueues(Tenant::UNGROUPED).chain(self.next_grouped(group_limit));
        let candidates = others.map(|subqueue| self.candidate(subqueue)).chain(main);
        let chosen = candidates.min_by_key(|candidate| self.order(*candidate))?;
        // One tenant is examined for each delivery, so that the work does not grow with their number.
        let examined = &mut self.examined.get_or_insert_default()[chosen.0.rank() as usize];
        *examined = self.shares.after(*examined).unwrap_or_default();
        let tenant = *examined;
        let extra = self.extra(tenant, chosen.0, main, group_limit, monotonic);
        Some(self.serve_either(extra, chosen))
    }

    /// As [`Self::choose`], among these groups of a standard queue.
    pub fn choose_in(&mut self, groups: &[String], group_limit: u64, monotonic: u64) -> Option<u64> {
        let tenants = Vec::from_iter(groups.iter().map(|group| Tenant::named(group)));
        let subqueues = tenants
            .iter()
            .copied()
            .filter(|tenant| self.in_flight(*tenant) < group_limit)
            .flat_map(|one| self.subqueues(one));
        let chosen =
            subqueues.map(|subqueue| self.candidate(subqueue)).min_by_key(|candidate| self.order(*candidate))?;
        let extras = tenants.iter().filter_map(|tenant| self.extra(*tenant, chosen.0, None, group_limit, monotonic));
        let extra = extras.min_by_key(|(subqueue, _)| subqueue.round);
        Some(self.serve_either(extra, chosen))
    }

    /// A tenant's message that goes before `chosen`, if the tenant has missed a round and is due for an extra delivery.
    fn extra(
        &self,
        tenant: Tenant,
        chosen: Subqueue,
        main: Option<Candidate>,
        group_limit: u64,
        monotonic: u64,
    ) -> Option<Candidate> {
        let is_ungrouped = tenant == Tenant::UNGROUPED;
        let limit = if is_ungrouped { u64::MAX } else { group_limit };
        if tenant == chosen.tenant() || !self.shares.is_extra_due(tenant, limit, monotonic) {
            return None;
        }
        let own = self.subqueues(tenant).map(|subqueue| self.candidate(subqueue)).chain(main.filter(|_| is_ungrouped));
        own.filter(|(subqueue, _)| subqueue.rank() == chosen.rank() && subqueue.round < self.round)
            .min_by_key(|(subqueue, id)| (subqueue.round, *id))
    }

    fn serve_either(&mut self, extra: Option<Candidate>, chosen: Candidate) -> u64 {
        if let Some((subqueue, id)) = extra {
            self.shares.note_extra(subqueue.tenant(), id);
        }
        self.serve(extra.unwrap_or(chosen))
    }

    /// As [`Self::choose`], among these messages of an ordered queue.
    pub fn choose_among(&mut self, ids: &[u64]) -> Option<u64> {
        self.main_round = Some(self.main().round);
        let candidates = ids.iter().filter_map(|id| Some((self.subqueue_of(Tenant::UNGROUPED, *id)?, *id)));
        let chosen = candidates.min_by_key(|(subqueue, id)| {
            let is_in_next_pass = subqueue.number != MAIN && !self.pass(*subqueue).contains(id);
            (subqueue.rank(), subqueue.round, is_in_next_pass, *id)
        })?;
        Some(self.serve(chosen))
    }

    fn next_grouped(&self, group_limit: u64) -> Option<Subqueue> {
        let mut lowest_rank = 0;
        loop {
            let [rank, in_flight, round, id, number] = self.turns.first_from([lowest_rank, 0, 0, 0, 0])?;
            if in_flight < group_limit {
                return Some(Subqueue { number, round, id });
            }
            lowest_rank = rank + 1;
        }
    }

    fn order(&self, (subqueue, id): Candidate) -> [u64; 5] {
        Subqueue { id, ..subqueue }.turn(self.in_flight(subqueue.tenant()))
    }

    fn pass(&self, subqueue: Subqueue) -> Range<u64> {
        self.passes.get(&subqueue.number).cloned().unwrap_or_default()
    }

    fn candidate(&self, subqueue: Subqueue) -> Candidate {
        let pass = self.passes.get(&subqueue.number);
        let in_pass = pass.and_then(|pass| self.first_from(subqueue.number, pass.start).filter(|id| *id < pass.end));
        (subqueue, in_pass.or_else(|| self.first_from(subqueue.number, 0)).expect("an empty subqueue is removed"))
    }

    /// Moves the chosen message's subqueue to the next round, and returns the message.
    fn serve(&mut self, (subqueue, id): Candidate) -> u64 {
        let number = subqueue.number;
        self.round = self.round.max(subqueue.round);
        let round = self.round + 1;
        if number == MAIN {
            self.main_round = Some(round);
            return id;
        }
        if subqueue.is_for_returned() {
            let pass = self.pass(subqueue);
            let [_, last] = self.messages.last_before([number, u64::MAX]).expect("it holds the chosen message");
            self.passes.insert(number, id + 1..if pass.contains(&id) { pass.end } else { last + 1 });
        }
        self.schedule(Subqueue { number, round, id: self.first_from(number, id + 1).unwrap_or(id) });
        self.unschedule(subqueue);
        id
    }

    pub fn discard(self, garbage: &mut Garbage) {
        self.subqueues.discard(garbage);
        self.turns.discard(garbage);
        self.messages.discard(garbage);
        self.returned.discard(garbage);
        garbage.add(self.passes);
    }
}
