//! The deliverable messages of one queue, and the order in which they are delivered.
//!
//! Messages wait in *subqueues*: one for each tenant and priority, and another for those that came back from a
//! receiver. In a standard queue each group is a tenant; an ordered queue has one tenant. The subqueues of the highest
//! priority are served round-robin, so neither a backlog nor a failing message starves the rest.

use crate::chunk::Detail;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The number of the subqueue for new messages without a tenant or a priority. It also stands for the plain messages,
/// which are in no index.
const MAIN: u64 = 0;

/// How often a message can come back before it loses one level of priority each time.
const RETURNS_AT_FULL_PRIORITY: u64 = 2;

/// When a subqueue is served. The lowest goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    priority: Reverse<u8>,
    round: u64,
    /// Its first message when it joined the round, so that older messages go first within a round.
    id: u64,
    subqueue: u64,
}

#[derive(Debug)]
struct Subqueue {
    turn: Turn,
    returned: bool,
    /// The IDs that are left of the current pass over returned messages. Each is served once in a pass.
    pass: Range<u64>,
}

/// A message that could be delivered next. The lowest is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    priority: Reverse<u8>,
    round: u64,
    in_next_pass: bool,
    id: u64,
    subqueue: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Ready {
    ordered: bool,
    /// The round of the latest delivery.
    round: u64,
    /// The round of the main subqueue; `None` while it is empty.
    main_round: Option<u64>,
    last_subqueue: u64,
    /// The other subqueues that have messages, by tenant. Messages without a group have the empty name.
    tenants: BTreeMap<Arc<str>, Vec<Subqueue>>,
    turns: BTreeMap<Turn, Arc<str>>,
    /// Pairs of a subqueue and a message ID.
    messages: BTreeSet<(u64, u64)>,
    returned: BTreeSet<u64>,
    /// In an ordered queue: the deliverable message of each group.
    heads: BTreeSet<(Box<str>, u64)>,
}

impl Ready {
    fn tenant<'a>(&self, group: Option<&'a str>) -> &'a str {
        group.filter(|_| !self.ordered).unwrap_or_default()
    }

    fn subqueues(&self, tenant: &str) -> &[Subqueue] {
        self.tenants.get(tenant).map_or(&[], Vec::as_slice)
    }

    fn ids(&self, subqueue: u64, ids: Range<u64>) -> impl DoubleEndedIterator<Item = u64> {
        self.messages.range((subqueue, ids.start)..(subqueue, ids.end)).map(|(_, id)| *id)
    }

    fn first(&self, subqueue: u64) -> Option<u64> {
        self.ids(subqueue, 0..u64::MAX).next()
    }

    /// Adds a message that has come back from a receiver `returns` times. `ordered` is the queue's setting.
    pub fn insert(&mut self, id: u64, detail: &Detail, ordered: bool, returns: u64) {
        self.ordered = ordered;
        if let Some(group) = detail.group.as_ref().filter(|_| ordered) {
            self.heads.insert((group.clone(), id));
        }
        let returned = returns > 0;
        if returned {
            self.returned.insert(id);
        }
        let levels_lost = u8::try_from(returns.saturating_sub(RETURNS_AT_FULL_PRIORITY)).unwrap_or(u8::MAX);
        let priority = Reverse(detail.priority.saturating_sub(levels_lost));
        let subqueue = self.find_or_create(self.tenant(detail.group.as_deref()), priority, returned, id);
        self.messages.insert((subqueue, id));
    }

    fn find_or_create(&mut self, tenant: &str, priority: Reverse<u8>, returned: bool, id: u64) -> u64 {
        if tenant.is_empty() && priority == Reverse(0) && !returned {
            return MAIN;
        }
        let is_match = |subqueue: &&Subqueue| subqueue.turn.priority == priority && subqueue.returned == returned;
        if let Some(found) = self.subqueues(tenant).iter().find(is_match) {
            return found.turn.subqueue;
        }
        self.last_subqueue += 1;
        // As in SQS, an ordered group that comes back lets a waiting group go first.
        let round = self.round + if returned && self.ordered { 2 } else { 1 };
        let turn = Turn { priority, round, id, subqueue: self.last_subqueue };
        let tenant = Arc::<str>::from(tenant);
        self.turns.insert(turn, Arc::clone(&tenant));
        let subqueues = self.tenants.entry(tenant).or_default();
        subqueues.reserve_exact(1);
        subqueues.push(Subqueue { turn, returned, pass: 0..0 });
        turn.subqueue
    }

    pub fn remove(&mut self, id: u64, detail: &Detail) {
        if let Some(group) = detail.group.as_ref().filter(|_| self.ordered) {
            self.heads.remove(&(group.clone(), id));
        }
        self.returned.remove(&id);
        if self.messages.remove(&(MAIN, id)) {
            return;
        }
        let tenant = self.tenant(detail.group.as_deref());
        let Some(turn) = self.subqueue_of(tenant, id).map(|subqueue| subqueue.turn) else { return };
        self.messages.remove(&(turn.subqueue, id));
        if self.first(turn.subqueue).is_some() {
            return;
        }
        self.turns.remove(&turn);
        let subqueues = self.tenants.get_mut(tenant).expect("found above");
        subqueues.retain(|subqueue| subqueue.turn != turn);
        if subqueues.is_empty() {
            self.tenants.remove(tenant);
        }
    }

    /// `None` for a message of the main subqueue.
    fn subqueue_of(&self, tenant: &str, id: u64) -> Option<&Subqueue> {
        self.subqueues(tenant).iter().find(|subqueue| self.messages.contains(&(subqueue.turn.subqueue, id)))
    }

    /// The messages that may have been due for longer than their retention has run.
    pub fn oldest_retried_or_unblocked(&self) -> impl Iterator<Item = u64> {
        let subqueues = self.subqueues("").iter().map(|subqueue| subqueue.turn.subqueue).chain([MAIN]);
        subqueues.filter_map(|subqueue| self.first(subqueue)).chain(self.returned.first().copied())
    }

    /// Chooses the next message, and ends its subqueue's turn. `plain` is the first plain message that was not
    /// delivered yet. The caller removes the message.
    pub fn choose(&mut self, plain: Option<u64>) -> Option<u64> {
        let first_of_main = self.first(MAIN).into_iter().chain(plain).min();
        self.main_round = first_of_main.map(|_| self.main_round.unwrap_or(self.round + 1));
        let main = first_of_main.map(|id| self.main_candidate(id));
        let Some((turn, tenant)) = self.turns.first_key_value() else { return Some(self.serve("", main?)) };
        let tenant = Arc::clone(tenant);
        let subqueue = self.subqueues(&tenant).iter().find(|subqueue| subqueue.turn == *turn);
        let other = self.next_candidate(subqueue.expect("every turn has a subqueue"));
        Some(self.serve(&tenant, main.map_or(other, |main| main.min(other))))
    }

    /// As [`Self::choose`], among the messages of these groups.
    pub fn choose_in(&mut self, groups: &[String]) -> Option<u64> {
        self.main_round.get_or_insert(self.round + 1);
        let candidates = groups.iter().filter_map(|group| Some((self.group_candidate(group)?, group.as_str())));
        let (chosen, group) = candidates.min()?;
        Some(self.serve(self.tenant(Some(group)), chosen))
    }

    fn group_candidate(&self, group: &str) -> Option<Candidate> {
        if !self.ordered {
            return self.subqueues(group).iter().map(|subqueue| self.next_candidate(subqueue)).min();
        }
        let &(_, id) = self.heads.range((group.into(), 0)..=(group.into(), u64::MAX)).next()?;
        let Some(subqueue) = self.subqueue_of("", id) else { return Some(self.main_candidate(id)) };
        Some(Candidate { id, in_next_pass: !subqueue.pass.contains(&id), ..self.next_candidate(subqueue) })
    }

    fn main_candidate(&self, id: u64) -> Candidate {
        let round = self.main_round.unwrap_or(self.round + 1);
        Candidate { priority: Reverse(0), round, in_next_pass: false, id, subqueue: MAIN }
    }

    fn next_candidate(&self, subqueue: &Subqueue) -> Candidate {
        let Turn { priority, round, subqueue: number, .. } = subqueue.turn;
        let id = self.ids(number, subqueue.pass.clone()).next().or_else(|| self.first(number));
        let id = id.expect("an empty subqueue is removed");
        Candidate { priority, round, in_next_pass: false, id, subqueue: number }
    }

    /// Moves the chosen message's subqueue to the next round, and returns the message.
    fn serve(&mut self, tenant: &str, chosen: Candidate) -> u64 {
        let Candidate { id, subqueue: number, .. } = chosen;
        self.round = self.round.max(chosen.round);
        let round = self.round + 1;
        if number == MAIN {
            self.main_round = Some(round);
            return id;
        }
        let following = self.ids(number, id + 1..u64::MAX).next().unwrap_or(id);
        let last = self.ids(number, id..u64::MAX).next_back().unwrap_or(id);
        let mut subqueues = self.tenants.get_mut(tenant).into_iter().flatten();
        let subqueue = subqueues.find(|subqueue| subqueue.turn.subqueue == number).expect("it was chosen");
        if subqueue.returned {
            let end = if subqueue.pass.contains(&id) { subqueue.pass.end } else { last + 1 };
            subqueue.pass = id + 1..end;
        }
        let tenant = self.turns.remove(&subqueue.turn).expect("every subqueue has a turn");
        subqueue.turn = Turn { round, id: following, ..subqueue.turn };
        self.turns.insert(subqueue.turn, tenant);
        id
    }
}
