//! Checks a simulated PDS each time it starts serving (a *session*): acknowledged data must be intact, and the firehose
//! may announce only what changed.
//!
//! A *marker* file tells the PDS that it was restored from a backup. It must then announce its accounts again, with
//! sequence numbers above a *floor* that covers the *lost run*: the history that the restore discarded.

use super::clients::{Clients, Subscriber};
use super::model::PendingRequest;
use super::observer::repository;
use super::previous::PreviousSession;
pub use super::previous::StateSummary;
use super::seen::{Kind, Retention};
use super::swarm::EVENTS_BYTES_UNBOUND;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::trace::Trace;
use bytes::Bytes;
use highwater_base::Random as _;
use highwater_consumer::Frame;
use highwater_consumer::follower::{Follower, Input, Options, Output};
use highwater_consumer::frame::{Position as ConsumerPosition, Status as ConsumerStatus};
use highwater_host::{Boot, CursorRefused, Delivery, Host};
use highwater_pds::{Account, AccountId, Micros, Position, Status};
use highwater_repo::Tid;
use highwater_repo::key::PublicKey;
use std::collections::{BTreeMap, BTreeSet};

/// Converts an account status to the consumer's type.
#[must_use]
pub fn consumer_position(position: Position) -> ConsumerPosition {
    match position {
        Position::Active => ConsumerPosition::ACTIVE,
        Position::Inactive(status) => ConsumerPosition::inactive(match status {
            Status::TakenDown => ConsumerStatus::Takendown,
            Status::Suspended => ConsumerStatus::Suspended,
            Status::Deleted => ConsumerStatus::Deleted,
            Status::Deactivated => ConsumerStatus::Deactivated,
        }),
    }
}

/// Reads all events after a cursor.
/// # Errors
/// [`Invariant::CursorsAreKnown`] if the cursor is rejected; [`Invariant::FollowersFindNoFault`] if the replay fails.
pub fn events_after(host: &Host, cursor: u64) -> Checked<Vec<Bytes>> {
    let mut subscription = match host.subscribe(Some(cursor)) {
        Ok(subscription) => subscription,
        Err(error @ CursorRefused::Future { .. }) => {
            return violated(Invariant::CursorsAreKnown, error.to_string());
        }
        Err(CursorRefused::Stopped(_)) => return Ok(Vec::new()),
    };
    let mut all = Vec::new();
    while let Some(delivery) = subscription.take() {
        match delivery {
            Delivery::Frames(frames) => all.extend(frames),
            Delivery::TooSlow => {
                return violated(Invariant::FollowersFindNoFault, "a replay was disconnected as too slow");
            }
            Delivery::Ended(why) => return violated(Invariant::FramesStay, why),
        }
    }
    Ok(all)
}

/// Whether any account has an unannounced change.
pub(crate) fn has_unannounced_changes(host: &Host) -> bool {
    host.state(|state| highwater_pds::boot::due(state).next().is_some())
}

impl Clients {
    /// Moves the clients to a new session, and checks what it started with. Its writer must not have run yet.
    pub fn begin_session(&mut self, host: &Host, boot: &Boot, trace: &mut Trace) -> Checked {
        self.disconnect(trace)?;
        self.note(trace, format_args!("a session starts, and adds {} events", boot.frames));
        let is_restore = std::mem::take(&mut self.restoring);
        let newest_ever = self.seen.newest_ever();
        let frames = events_after(host, 0)?;
        let announced_before = self.seen.history.told.clone();
        let erased: BTreeSet<_> = host.state(|state| {
            let erased = state.accounts.values().filter(|account| account.standing.erased);
            erased.map(|account| account.did.clone()).collect()
        });
        self.resolve(host, trace)?;
        let retention = self.retention();
        let newest_in_backup = self.seen.history.window.keys().next_back().copied();
        let new = self.seen.replayed(frames, &|did| erased.contains(did), retention)?;
        self.check_cursors(host, newest_in_backup, is_restore)?;
        if is_restore {
            if boot.restored.as_ref().is_some_and(|restored| restored.resumed) {
                trace.cover("restore resumed");
            }
            self.check_restore(host, newest_ever, trace)?;
        } else {
            self.check_only_changes_are_sent(boot, &new, &announced_before)?;
            self.check_restart_is_silent(host, boot, trace)?;
        }
        self.check_rows(host)?;
        self.check_contents(host, trace)?;
        self.subscribe_live(host, is_restore)?;
        self.host = Some(host.clone());
        Ok(())
    }

    pub(super) fn describe_end(&self, host: &Host) -> PreviousSession {
        let mut requests = self.accounts.values().flat_map(|model| &model.asked);
        let was_changing = requests.any(|(request, _)| matches!(request, PendingRequest::Change(_)));
        PreviousSession {
            state: StateSummary::of(host),
            had_pending: self.has_pending(),
            may_have_unannounced_changes: was_changing || has_unannounced_changes(host),
        }
    }

    /// Checks that the session continues the sequence numbers, and follows it from there.
    fn subscribe_live(&mut self, host: &Host, is_restore: bool) -> Checked {
        let (seq, count) = host.state(|state| (state.sequence.ceiling(), state.events.count));
        let before = self.skipped_numbers.replace(seq - count);
        hold(Invariant::SequenceHasNoGap, is_restore || before.unwrap_or(0) == seq - count, || {
            format!("{count} events have reached {seq}, and restores have skipped {before:?}")
        })?;
        for subscriber in &mut self.old_session_subscribers {
            subscriber.seq = seq;
        }
        self.subscriber = host.subscribe(None).ok().map(|subscription| Subscriber { subscription, seq });
        Ok(())
    }

    fn retention(&self) -> Retention {
        let before_ms = (self.now.0 + self.clock_error_ms).saturating_sub(self.swarm.retention_seconds * 1_000);
        Retention { before: Micros(before_ms * 1_000), capped: self.swarm.events_bytes_max < EVENTS_BYTES_UNBOUND }
    }

    /// Checks that exactly the expected accounts exist, in their acknowledged states.
    fn resolve(&mut self, host: &Host, trace: &mut Trace) -> Checked {
        let rows: Vec<Account> = host.state(|state| state.accounts.values().cloned().collect());
        for row in &rows {
            if let Some(model) = self.accounts.get_mut(&row.id) {
                let pending = model.asked.len();
                let survived = model.resolve(row)?;
                if survived > 0 {
                    trace.cover("unacknowledged transaction committed");
                } else if pending > 0 {
                    trace.cover("unacknowledged transaction lost");
                }
                continue;
            }
            let position = self.creating.iter().position(|(expected, _)| expected.check_row(row).is_ok());
            let Some(position) = position else {
                return violated(Invariant::AccountsStay, format!("{} matches no pending creation", row.did));
            };
            let (expected, _) = self.creating.remove(position);
            self.accounts.insert(row.id, super::model::AccountModel::new(row.did.clone(), expected));
        }
        self.creating.clear();
        let gone = self.accounts.keys().find(|id| !rows.iter().any(|row| row.id == **id));
        hold(Invariant::AccountsStay, gone.is_none(), || format!("account {gone:?} is gone"))
    }

    /// Checks that no issued cursor is in the future, and that a lost run's cursor gets `OutdatedCursor`.
    fn check_cursors(&mut self, host: &Host, newest_in_backup: Option<u64>, is_restore: bool) -> Checked {
        let numbers = self.seen.numbers();
        let Some(newest) = numbers.iter().rev().find(|seq| !is_restore || !self.seen.history.window.contains_key(seq))
        else {
            return Ok(());
        };
        let floor = host.state(|state| state.sequence.floor);
        // The latest event in the backup, whether or not it was seen.
        let held = self.seen.history.window.range(..=floor).next_back().map(|(seq, _)| *seq).max(newest_in_backup);
        let any = numbers[self.random.below(numbers.len() as u64) as usize];
        for cursor in [*newest, any] {
            let frames = events_after(host, cursor)?;
            let outdated = frames.first().map(|frame| Frame::decode(frame.clone()));
            let outdated = matches!(outdated, Some(Ok(Frame::Outdated(_))));
            let lost = is_restore && cursor <= floor && held.is_none_or(|held| cursor > held);
            hold(Invariant::CursorsAreKnown, outdated || !lost, || {
                format!("cursor {cursor} of a lost run gets no OutdatedCursor; the backup ends at {held:?}")
            })?;
        }
        Ok(())
    }

    fn check_restore(&mut self, host: &Host, newest_ever: Option<u64>, trace: &mut Trace) -> Checked {
        let broken = |what: String| violated(Invariant::RestoreTellsOnce, what);
        let (floor, restore) = host.state(|state| (state.sequence.floor, state.restore.clone()));
        let marker = host.disk().exists(&host.paths().marker()).unwrap_or_default();
        hold(Invariant::RestoreTellsOnce, !marker, || "the marker is still there".to_owned())?;
        let Some(restore) = restore.filter(|restore| restore.done) else {
            return broken("no restore was done".to_owned());
        };
        // Earlier attempts of this restore used numbers above the floor, but no consumer saw them.
        hold(Invariant::RestoreTellsOnce, newest_ever.is_none_or(|newest| newest <= floor), || {
            format!("the floor is {floor}, and the lost run had {newest_ever:?}")
        })?;
        let mut frames: BTreeMap<_, (u64, Vec<Tid>)> = BTreeMap::new();
        for event in self.seen.history.window.range(floor + 1..).map(|(_, event)| event) {
            let of = frames.entry(event.did.clone()).or_default();
            match event.kind {
                Kind::Account(_) => of.0 += 1,
                Kind::Sync(rev) => of.1.push(rev),
                other => return broken(format!("{other:?} of {} among the frames of the restore", event.did)),
            }
        }
        for row in host.state(|state| state.accounts.values().cloned().collect::<Vec<_>>()) {
            let (accounts, syncs) = frames.remove(&row.did).unwrap_or_default();
            let active = row.position() == Some(Position::Active);
            let is_announced_once = match row.position() {
                None => accounts == 0 && syncs.is_empty(),
                Some(_) if row.standing.decommissioned => accounts <= 1 && syncs.is_empty(),
                Some(_) => accounts == 1 && syncs.len() == usize::from(active),
            };
            if !is_announced_once {
                return broken(format!(
                    "{accounts} #account and {} #sync of {} at {:?}",
                    syncs.len(),
                    row.did,
                    row.standing
                ));
            }
            if row.position().is_some() && !active {
                trace.cover("inactive account announced by a restore");
            }
            if row.standing.decommissioned {
                trace.count("decommissioned account restored");
            }
            let newest = self.backups.lost_rev(&row.did);
            if let Some(rev) = syncs.first().filter(|rev| newest.is_some_and(|newest| **rev <= newest)) {
                return broken(format!("{} is at {rev}, and the lost run was at {newest:?}", row.did));
            }
        }
        self.seen.history.restored = Some((floor, restore.begun));
        Ok(())
    }

    /// Checks that a startup without a marker sends only unannounced changes.
    fn check_only_changes_are_sent(
        &mut self,
        boot: &Boot,
        new: &[u64],
        announced_before: &BTreeMap<highwater_repo::syntax::Did, ConsumerPosition>,
    ) -> Checked {
        let mut announced = announced_before.clone();
        let sent = new.len().saturating_sub(boot.frames as usize);
        for (index, seq) in new.iter().enumerate() {
            let Some(event) = self.seen.history.window.get(seq) else { continue };
            let is_sent_by_start = index >= sent;
            if let Kind::Account(position) = event.kind {
                let before = announced.insert(event.did.clone(), position);
                hold(Invariant::StartTellsOnlyNews, !is_sent_by_start || before != Some(position), || {
                    format!("{} is announced again as {position}", event.did)
                })?;
            }
            let commit = matches!(event.kind, Kind::Commit(_));
            hold(Invariant::StartTellsOnlyNews, !(is_sent_by_start && commit), || {
                format!("a start committed for {}", event.did)
            })?;
        }
        Ok(())
    }

    /// Checks that every active account exports completely, with its acknowledged records and blobs.
    pub(super) fn check_contents(&self, host: &Host, trace: &mut Trace) -> Checked {
        self.check_blobs(host, trace)?;
        let now = self.now;
        for (id, model) in &self.accounts {
            let Some(archive) = repository(host, *id)? else { continue };
            let key = host.state(|state| state.accounts.get(id).map(|row| row.key.public.clone()));
            let key = key.and_then(|key| PublicKey::parse(&key).ok());
            let mut reader = Follower::new(Options::default());
            let did = model.did.clone();
            reader.step(now, Input::Key { did: did.clone(), key });
            let found = reader.step(now, Input::Repo { did: did.clone(), archive: Some(archive) });
            let bad = found.iter().find(|output| matches!(output, Output::Violation { .. }));
            hold(Invariant::BlocksAreThere, bad.is_none(), || format!("{bad:?}"))?;
            let records = reader.account(&did).and_then(|account| account.records());
            let same = records.is_some_and(|records| {
                records.iter().map(|(path, record)| (path, &record.cid)).eq(model.settled.records.iter())
            });
            hold(Invariant::BlocksAreThere, same, || format!("the repository of {did} does not have its records"))?;
        }
        Ok(())
    }

    /// Checks the rows of accounts that have no pending request.
    pub(super) fn check_rows(&mut self, host: &Host) -> Checked {
        let changed: Vec<AccountId> =
            self.accounts.iter().filter(|(_, model)| model.changed).map(|(id, _)| *id).collect();
        for id in changed {
            let Some(row) = host.state(|state| state.accounts.get(&id).cloned()) else {
                return violated(Invariant::AccountsStay, format!("account {} is gone", id.0));
            };
            let Some(model) = self.accounts.get_mut(&id) else { continue };
            if let Some(head) = row.head {
                self.seen.rev(&row.did, head.rev, head.commit)?;
                model.rev = Some(head.rev);
            }
            model.changed = false;
            if !model.asked.is_empty() {
                continue;
            }
            if let Err(why) = model.settled.check_row(&row) {
                let invariant = match row.standing == model.settled.standing {
                    true => Invariant::AccountsStay,
                    false => Invariant::PositionIsTheRow,
                };
                return violated(invariant, format!("{}: {why}", row.did));
            }
            let newest = self.seen.history.told.get(&row.did).copied();
            let announced = row.announced.map(consumer_position);
            hold(Invariant::PositionIsTheRow, newest.is_none() || newest == announced, || {
                format!("{} counts as announced as {announced:?}, and its newest #account says {newest:?}", row.did)
            })?;
        }
        Ok(())
    }

    /// Checks that a restart, a failover or a rebuilt replica sends nothing. After an idle session, it also signs nothing.
    fn check_restart_is_silent(&mut self, host: &Host, boot: &Boot, trace: &mut Trace) -> Checked {
        let Some(previous) = self.previous.take().filter(|previous| !previous.may_have_unannounced_changes) else {
            return Ok(());
        };
        hold(Invariant::StartTellsOnlyNews, boot.frames == 0, || format!("a start sent {} events", boot.frames))?;
        trace.cover("silent start");
        // With a witness (high-water-mark) file, a start logs its nonce. That changes the latest timestamp but adds no
        // event.
        let must_not_write = std::mem::take(&mut self.expects_idle_start) && !self.swarm.witness;
        let (before, now) = (previous.state, StateSummary::of(host));
        let is_stored_same = if must_not_write { now.stored == before.stored } else { now.stored.1 == before.stored.1 };
        hold(Invariant::StartTellsOnlyNews, previous.had_pending || is_stored_same && now.heads == before.heads, || {
            format!("{:?} became {:?}", before.stored, now.stored)
        })
    }
}
