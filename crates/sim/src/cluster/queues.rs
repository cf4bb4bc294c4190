//! The cluster simulation's queue workload: sends, receives and acks messages, and checks the responses for loss,
//! duplicates and order.
//!
//! It uses two spools (replicated queue logs). In a cluster, one is synchronous and one asynchronous; only the latter
//! may lose acknowledged writes in a failover. An *epoch* is the term of one primary of a spool.

use super::delivery_limits;
use super::faults::{change_topology, heal, isolate};
use super::world::{Cluster, Workload, spool_partition};
use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, hold};
use crate::trace::Trace;
use highwater_base::Random as _;
use highwater_cluster::{Change, SpoolChange};
use highwater_node::Unavailable;
use highwater_node::handle::queues::{DEFAULT_SPOOL, QueueAnswer, REPLICAS_MAX};
use highwater_node::shard::{Answer, Input, request};
use highwater_queue::api::{Delivery, Manage, Receive, Settle};
use highwater_queue::settings::DeliveryLimits;
use highwater_queue::{Batch, Content, Message, Request, Response, Settings};
use std::collections::{BTreeMap, BTreeSet};

const LEASE_SECONDS: u64 = 2;

/// One message. Its number is its body and its dedup key.
#[derive(Debug, Default)]
struct MessageState {
    /// Its ID, and the epoch that first acknowledged its send.
    sent: Option<(u64, u64)>,
    /// Sends of it that were not certainly rejected.
    possible_sends: u32,
    /// The epoch of its latest delivery, and until when that lease is held.
    lease: Option<(u64, u64)>,
    ack_requested: bool,
    /// The epoch that acknowledged its ack.
    acked: Option<u64>,
}

#[derive(Default)]
struct Spool {
    /// Its `numSync` at creation: how many replicas besides the primary store a write before it is acknowledged.
    sync: usize,
    /// Whether an election may give up acknowledged writes.
    may_lose: bool,
    ordered: bool,
    limited: bool,
    /// When the latest epoch that has delivered did so.
    delivery_times: Vec<u64>,
    messages: Vec<MessageState>,
    leases: Vec<(usize, String)>,
    /// The latest epoch that has delivered, and the latest that has acknowledged a write.
    delivery_epoch: u64,
    write_epoch: u64,
    /// The highest ID of each group that was delivered in the latest epoch that has delivered.
    delivered: BTreeMap<Option<String>, u64>,
}

#[derive(Clone, Copy)]
enum PendingRequest {
    /// The message's number, and the latest epoch that had acknowledged a write before this send.
    Send(usize, u64),
    Ack(usize),
    Other,
}

/// The queue workload.
#[derive(Default)]
pub struct Queues {
    /// The `numReplicas` and `numSync` of the first spool, if the seed is not to draw them.
    pub(super) synchronous: Option<(usize, usize)>,
    /// Whether the queues have delivery limits and unique jobs.
    pub(super) limited: bool,
    spools: BTreeMap<u32, Spool>,
    pending: BTreeMap<u64, (u32, PendingRequest)>,
    stopped: bool,
}

fn input(token: u64, spool: u32, request: Request) -> Input<u64> {
    Input::request(token, request::Queue { spool, queue: "q".to_owned(), request })
}

fn group_of(number: usize) -> Option<usize> {
    (number % 8 > 3).then_some(number % 4)
}

fn send(number: usize, is_unique: bool) -> Request {
    let content = Content {
        key: (!is_unique).then(|| number.to_string()),
        unique_key: is_unique.then(|| number.to_string()),
        group: group_of(number).map(|group| group.to_string()),
        body: number.to_le_bytes().repeat(16).into(),
        ..Content::default()
    };
    Request::Send(Batch::new(vec![Message { content, ..Message::default() }]).expect("a valid message"))
}

fn receive(max: usize) -> Request {
    Request::Receive(Receive { max, ..Receive::default() })
}

/// The latest epoch of a spool that began with possible loss. Guarantees from earlier epochs no longer apply.
pub(super) fn lossy_epoch(cluster: &Cluster, spool: u32) -> u64 {
    let spools = cluster
        .up
        .values()
        .filter_map(|process| process.threadless.core().routes().topology.spools.by_number.get(&spool));
    spools.flat_map(|spool| &spool.history).filter(|past| past.possible_loss).map(|past| past.epoch).max().unwrap_or(0)
}

impl Spool {
    /// A unique job is snoozed instead of acked, so its key must deduplicate for the whole run.
    fn is_unique(&self, number: usize) -> bool {
        self.limited && number.is_multiple_of(15)
    }

    /// Checks a message that a response holds, and returns its number.
    fn check_stored(&self, delivery: &Delivery, lossy: u64) -> Checked<usize> {
        let number = delivery.content.body.first_chunk().map_or(usize::MAX, |bytes| usize::from_le_bytes(*bytes));
        let (known, seen) =
            (self.messages.get(number), || format!("ID {}: {:?}", delivery.id, self.messages.get(number)));
        let intact = delivery.content.body == number.to_le_bytes().repeat(16);
        let known = known
            .filter(|known| intact && known.possible_sends > 0)
            .ok_or_else(|| Invariant::NothingUnwritten.violation(seen()))?;
        hold(
            Invariant::AcknowledgedIsThere,
            known.sent.is_none_or(|(id, epoch)| id == delivery.id || epoch < lossy),
            seen,
        )?;
        hold(Invariant::AckIsFinal, known.acked.is_none_or(|epoch| epoch < lossy), seen).and(Ok(number))
    }

    fn deliver(&mut self, delivery: Delivery, epoch: u64, lossy: u64, now: u64, trace: &mut Trace) -> Checked {
        let number = self.check_stored(&delivery, lossy)?;
        let held = |known: &MessageState| known.lease.is_some_and(|(in_epoch, until)| in_epoch == epoch && now < until);
        let seen = || {
            format!(
                "epoch {epoch} delivers ID {} after epoch {}: {:?}",
                delivery.id, self.delivery_epoch, self.messages[number]
            )
        };
        hold(Invariant::OneLease, epoch >= self.delivery_epoch && !held(&self.messages[number]), seen)?;
        let in_order = if self.ordered {
            let earlier = |known: &MessageState| {
                known.sent.is_some_and(|(id, in_epoch)| id < delivery.id && in_epoch >= lossy) && !known.ack_requested
            };
            !self.messages.iter().skip(number % 8).step_by(8).any(|known| held(known) || earlier(known))
        } else {
            // Groups take turns. A message that an earlier epoch had leased or delayed may come later.
            epoch > self.delivery_epoch
                || self.messages[number].lease.is_some()
                || self.delivered.get(&delivery.content.group) < Some(&delivery.id)
        };
        hold(Invariant::DeliveryInOrder, in_order, seen)?;
        if std::mem::replace(&mut self.delivery_epoch, epoch) < epoch {
            self.delivered.clear();
            self.delivery_times.clear();
        }
        let highest = self.delivered.entry(delivery.content.group).or_default();
        *highest = delivery.id.max(*highest);
        // The node's clock may run one percent fast.
        self.messages[number].lease = Some((epoch, now + LEASE_SECONDS * 980));
        self.leases.extend(delivery.lease.map(|(token, _)| (number, token)));
        if self.limited {
            let leased = (0..self.messages.len()).filter(|other| held(&self.messages[*other])).map(group_of);
            delivery_limits::check_in_flight(&Vec::from_iter(leased), group_of(number), trace)?;
            self.delivery_times.push(now);
            delivery_limits::check_rate(&self.delivery_times, now, trace)?;
        }
        Ok(())
    }
}

impl Queues {
    fn call(&mut self, cluster: &mut Cluster, spool: u32, request: &Request) -> Checked<Response> {
        cluster.call(
            self,
            spool_partition(spool),
            |token| input(token, spool, request.clone()),
            |threadless, answer| match answer {
                Answer::Queue(Ok(located)) => threadless.fetch_messages(located).ok()?.result.ok(),
                _ => None,
            },
        )
    }

    /// With every replica synchronous and one cut off, a send waits and a receive does not.
    fn check_send_waits_for_replica(&mut self, cluster: &mut Cluster, spool: u32) -> Checked {
        let (primary, followers) = cluster.replicas(spool_partition(spool));
        isolate(cluster, followers[0]);
        let messages = &mut self.spools.entry(spool).or_default().messages;
        let number = messages.len();
        messages.push(MessageState { possible_sends: 1, ..MessageState::default() });
        self.pending.insert(
            cluster.request(primary, |token| input(token, spool, send(number, false))),
            (spool, PendingRequest::Send(number, 0)),
        );
        cluster.run_for(4_000, self)?;
        self.call(cluster, spool, &receive(1))?;
        cluster.trace.count("received while a send waited");
        hold(Invariant::AnswersAreDurable, self.spools[&spool].messages[number].sent.is_none(), || {
            "a send did not wait".to_owned()
        })
    }
}

impl Workload for Queues {
    fn begin(&mut self, cluster: &mut Cluster) -> Checked {
        let is_single_node = cluster.disks.len() == 1;
        let mut spools = Vec::new();
        if is_single_node {
            spools.extend([DEFAULT_SPOOL, "own"].map(|name| (name.to_owned(), 1, 0)));
        } else {
            let widest = cluster.size.min(REPLICAS_MAX);
            let synchronous =
                self.synchronous.or_else(|| cluster.pick(vec![(3, 1), (3, 1), (3, 2), (2, 1), (widest, widest / 2)]));
            let asynchronous = cluster.pick(vec![(2, 0), (3, 0)]);
            for (replicas, sync) in synchronous.into_iter().chain(asynchronous) {
                spools.push((format!("s{sync}"), replicas, sync));
            }
        }
        for (name, replicas, sync) in spools {
            let create = SpoolChange::Create { account: String::new(), name, replicas, sync };
            let spool = change_topology(cluster, self, &Change::Spool(create))? as u32;
            let limited = self.limited;
            let ordered = !limited && cluster.chance(30);
            let preferred = if is_single_node { vec![1] } else { Vec::new() };
            change_topology(cluster, self, &Change::Spool(SpoolChange::Activate(spool, preferred)))?;
            let settings = Settings {
                ordered,
                lease_seconds: LEASE_SECONDS,
                dedup_window_seconds: 86_400,
                max_attempts: 1_000,
                delivery: Box::new(if limited { delivery_limits::settings() } else { DeliveryLimits::default() }),
                ..Settings::default()
            };
            self.call(cluster, spool, &Request::Manage(Manage::Put { settings, unlisted: false }))?;
            self.spools.insert(
                spool,
                Spool { sync, may_lose: sync == 0 && replicas > 1, ordered, limited, ..Spool::default() },
            );
        }
        if is_single_node { Ok(()) } else { heal(cluster, self) }
    }

    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        let id = if cluster.chance(70) { 1 } else { 2 };
        let (Some(spool), Some(node), false) =
            (self.spools.get_mut(&id), cluster.leader(spool_partition(id)), self.stopped)
        else {
            return Ok(());
        };
        let (pending_request, request) = match (cluster.random.below(10), spool.leases.is_empty()) {
            (kind @ 0..=3, _) => {
                // One in four repeats a recent send, whatever became of it.
                let number =
                    spool.messages.len().saturating_sub(if kind == 0 { cluster.random.below(30) as usize } else { 0 });
                spool.messages.resize_with(spool.messages.len().max(number + 1), MessageState::default);
                spool.messages[number].possible_sends += 1;
                (PendingRequest::Send(number, spool.write_epoch), send(number, spool.is_unique(number)))
            }
            (4, _) | (_, true) => (PendingRequest::Other, receive(3)),
            (kind, false) => {
                let (number, token) =
                    spool.leases.swap_remove(cluster.random.below(spool.leases.len() as u64) as usize);
                let is_unique = spool.is_unique(number);
                let known = &mut spool.messages[number];
                known.lease = Some((0, 0));
                known.ack_requested = known.ack_requested || (kind > 6 && !is_unique);
                let (pending_request, how) = match kind {
                    5 => (PendingRequest::Other, Settle::Release),
                    6 => (PendingRequest::Other, Settle::Nack { delay_seconds: Some(1), reason: None }),
                    _ if is_unique => {
                        cluster.trace.count("snooze");
                        (PendingRequest::Other, Settle::Snooze(10))
                    }
                    _ => (PendingRequest::Ack(number), Settle::Ack),
                };
                (pending_request, Request::Settle(vec![(token, how)]))
            }
        };
        self.pending.insert(cluster.request(node, |token| input(token, id, request)), (id, pending_request));
        Ok(())
    }

    fn response(&mut self, cluster: &mut Cluster, node: u64, token: u64, answer: Answer) -> Checked {
        let (Some((id, pending_request)), Answer::Queue(located)) = (self.pending.remove(&token), answer) else {
            return Ok(());
        };
        let (spool, lossy) = (self.spools.entry(id).or_default(), lossy_epoch(cluster, id));
        hold(Invariant::AcknowledgedIsThere, spool.may_lose || lossy == 0, || {
            "a synchronous or growing spool accepted loss".to_owned()
        })?;
        let QueueAnswer { result, durability, epoch } = match (located, pending_request) {
            (Ok(located), _) => cluster.up[&node]
                .threadless
                .fetch_messages(located)
                .map_err(|error| Invariant::AcknowledgedIsThere.violation(error.to_string()))?,
            (Err(why), PendingRequest::Send(number, _)) => {
                spool.messages[number].possible_sends -= u32::from(!matches!(why, Unavailable::OutcomeUnknown { .. }));
                return Ok(());
            }
            (Err(_), _) => return Ok(()),
        };
        hold(Invariant::AnswersAreDurable, durability.is_none_or(|held| held.synced as usize > spool.sync), || {
            format!("{durability:?}")
        })?;
        match (result, pending_request) {
            (Ok(Response::Sent(sent)), PendingRequest::Send(number, write_epoch)) => {
                cluster.trace.count(if sent[0].1 { "duplicate send" } else { "send acknowledged" });
                if sent[0].1 && spool.is_unique(number) {
                    cluster.trace.count("unique job repeated");
                }
                hold(Invariant::OneLeader, epoch >= write_epoch, || {
                    format!("epoch {epoch} acknowledges after epoch {write_epoch}")
                })?;
                let known = &mut spool.messages[number];
                known.sent.take_if(|(_, in_epoch)| *in_epoch < lossy);
                let same = known.sent.is_none_or(|(id, _)| sent == [(id, true)]);
                hold(Invariant::AcknowledgedIsThere, same, || format!("{sent:?} for {known:?}"))?;
                known.sent.get_or_insert((sent[0].0, epoch));
                spool.write_epoch = spool.write_epoch.max(epoch);
            }
            (Ok(Response::Settled(done)), PendingRequest::Ack(number)) if done[0] => {
                spool.messages[number].acked = Some(epoch)
            }
            (Ok(Response::Settled(done)), _) if !done[0] => cluster.trace.count("stale token"),
            (Ok(Response::Messages(messages, _)), _) => messages
                .into_iter()
                .try_for_each(|one| spool.deliver(one, epoch, lossy, cluster.now(), &mut cluster.trace))?,
            (Ok(_), _) => {}
            (Err(error), _) => return Err(Invariant::AcknowledgedIsThere.violation(error.to_string())),
        }
        Ok(())
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        begin_final_check();
        self.stopped = true;
        cluster.run_for(4_000, self)?;
        for id in [2, 1] {
            let (mut left, mut cursor, lossy) = (BTreeSet::new(), Some(0), lossy_epoch(cluster, id));
            while let Some(from) = cursor
                && let Response::Messages(page, next) =
                    self.call(cluster, id, &Request::Browse { state: None, from, limit: 100 })?
            {
                for message in page {
                    let once = left.insert(self.spools[&id].check_stored(&message, lossy)?);
                    hold(Invariant::RepeatHasTheReceipt, once, || format!("a key has two messages: {message:?}"))?;
                }
                cursor = next;
            }
            for (number, known) in self.spools[&id].messages.iter().enumerate() {
                let kept =
                    known.ack_requested || left.contains(&number) || known.sent.is_none_or(|(_, epoch)| epoch < lossy);
                hold(Invariant::AcknowledgedIsThere, kept, || format!("spool {id} lost message {number}: {known:?}"))?;
            }
            let copies = cluster
                .up
                .values()
                .flat_map(|process| process.threadless.core().spools().filter(|(spool, ..)| *spool == id));
            let states = Vec::from_iter(copies.map(|(_, machine, _)| machine.fingerprint()));
            hold(Invariant::ReplicasAgree, states.iter().all(|state| *state == states[0]), || {
                format!("spool {id}: {states:?}")
            })?;
            if states.len() > 1 && states.len() == self.spools[&id].sync + 1 {
                self.check_send_waits_for_replica(cluster, id)?;
            }
        }
        if cluster.disks.values().flat_map(|disk| disk.files()).any(|(path, _)| path.starts_with("/data/divergent")) {
            cluster.trace.count("divergent tail kept");
        }
        Ok(())
    }
}
