//! The copies of one database: which one writes, which ones want to, and how far each has read.

use highwater_api::copies::{CopyStatus, Exchange, Intent, QUEUES_MAX, Report, Role, View, is_captured};
use highwater_stream::owner::DatabaseHead;
use std::collections::{BTreeMap, BTreeSet};

/// Silence after which a copy counts as dead. A watcher reports every second.
pub(super) const LIVE_MS: u64 = 3_000;
/// How much longer a planned switch waits for a silent writer, which may be leaving a node that hangs.
const DOUBT_MS: u64 = 10_000;
/// The further time without a writer after which a worker may take over. It lets a writer restart.
const VACANT_MS: u64 = 4_000;
/// How long an owner that has not reported counts as live. The role `single` reports every ten seconds.
const UNKNOWN_OWNER_MS: u64 = 8_000;
/// How long a dead copy stays in the status. A dead writer stays until another one claims, or for a day.
const DEAD_MS: u64 = 600_000;
const DEAD_WRITER_MS: u64 = 86_400_000;
/// How long a capture that has vanished stays a problem: 30 days.
const VANISHED_MS: u64 = 30 * 86_400_000;
const COPIES_MAX: usize = 64;

pub(super) struct Member {
    pub report: Report,
    pub host: String,
    pub watcher: Option<u64>,
    pub live_until: u64,
    /// When it first and last requested to write.
    requested: Option<(u64, u64)>,
    /// Whether an operator made that request.
    is_planned: bool,
}

impl Member {
    /// Whether it is a capture that has not closed, and that no other writer has followed.
    fn is_open_capture(&self, head: &DatabaseHead) -> bool {
        is_captured(&self.report.id)
            && self.report.intent != Intent::Close
            && self.report.incarnation == head.incarnation.get()
            && self.report.epoch == head.epoch
            && head.epoch > 0
    }
}

/// Times are monotonic milliseconds.
pub(super) struct Database {
    pub head: DatabaseHead,
    pub members: BTreeMap<String, Member>,
    /// The copy that claimed the current epoch.
    owner: Option<String>,
    /// An offset in that epoch. A standby that has read up to it has given the epoch up.
    owned_at: u64,
    is_released: bool,
    /// Until when it is known to have had a writer.
    written_until: u64,
    settles_at: u64,
    pub queues: BTreeSet<String>,
}

impl Database {
    pub fn new(head: DatabaseHead, settles_at: u64, now: u64) -> Self {
        Self {
            head,
            members: BTreeMap::new(),
            owner: None,
            owned_at: 0,
            is_released: false,
            written_until: now + UNKNOWN_OWNER_MS,
            settles_at,
            queues: BTreeSet::new(),
        }
    }

    /// Reports can arrive out of order, so an older one must not undo a claim or a release.
    pub fn report(&mut self, mut report: Report, host: &str, watcher: Option<u64>, now: u64) {
        if matches!(report.intent, Intent::Close | Intent::Unwatch) {
            return self.leave(report, watcher, now);
        }
        if self.members.len() >= COPIES_MAX && !self.members.contains_key(&report.id) {
            self.members.retain(|_, member| member.live_until > now);
            // Replicas must not keep a writer out.
            if self.members.len() >= if report.role == Role::Replica { COPIES_MAX } else { 2 * COPIES_MAX } {
                return;
            }
        }
        let is_current = report.incarnation == self.head.incarnation.get();
        // A rollback claims twice, and reports its first epoch.
        let has_epoch = report.epoch == self.head.epoch || report.role == Role::Exclusive;
        if is_current && self.owner.is_none() && has_epoch && report.epoch > 0 {
            self.owner = Some(report.id.clone());
            self.owned_at = report.offset;
        }
        if self.owner.as_ref() == Some(&report.id) && !self.is_released {
            let is_final = !report.switching || report.intent == Intent::Write;
            self.is_released = report.epoch == 0 && is_final && report.offset >= self.owned_at;
            self.written_until = now;
        }
        for queue in std::mem::take(&mut report.queues) {
            if self.queues.len() < QUEUES_MAX {
                self.queues.insert(queue);
            }
        }
        let earlier = self.members.remove(&report.id);
        let requested = earlier.as_ref().and_then(|member| member.requested).filter(|(_, last)| now < last + LIVE_MS);
        let mut member = Member {
            host: host.to_owned(),
            is_planned: requested.is_some() && earlier.as_ref().is_some_and(|member| member.is_planned),
            watcher: watcher.or(earlier.and_then(|member| member.watcher)),
            live_until: now + LIVE_MS + 2 * report.interval_ms,
            requested,
            report,
        };
        if member.report.intent == Intent::Write && is_current {
            member.requested = Some((requested.map_or(now, |(first, _)| first), now));
            member.is_planned = member.report.planned;
        }
        self.members.insert(member.report.id.clone(), member);
    }

    /// Does nothing if another process has begun to report for the copy.
    fn leave(&mut self, report: Report, watcher: Option<u64>, now: u64) {
        let Some(member) = self.members.get_mut(&report.id) else { return };
        if member.watcher.is_some() && member.watcher != watcher {
            return;
        }
        if report.intent == Intent::Close {
            member.live_until = now;
            member.requested = None;
        }
        member.watcher = None;
        member.report = report;
    }

    /// The stream has changed. `claimant` is the commit log that sent a claim.
    pub fn advance(&mut self, head: DatabaseHead, claimant: Option<[u8; 16]>, now: u64) {
        if let Some(lineage) = claimant {
            let lineage = format!("{:032x}", u128::from_be_bytes(lineage));
            let clones = self.members.iter_mut().filter(|(id, _)| id.starts_with(&lineage));
            self.owner = None;
            if let Some((id, member)) = clones.max_by_key(|(_, member)| (member.requested, member.live_until)) {
                member.requested = None;
                member.live_until = member.live_until.max(now + LIVE_MS);
                self.owner = Some(id.clone());
            }
            self.settles_at = 0;
        }
        self.head = head;
        self.owned_at = head.next.0;
        self.is_released = false;
        self.written_until = now + if self.owner.is_some() { 0 } else { UNKNOWN_OWNER_MS };
    }

    pub fn writer(&self) -> Option<&Member> {
        self.members.get(self.owner.as_ref()?).filter(|_| !self.is_released)
    }

    /// Whether a writer that steps down on request may be alive, although it does not report.
    pub fn is_writer_in_doubt(&self, now: u64) -> bool {
        match self.writer() {
            Some(Member { report, live_until, .. }) => {
                report.role == Role::Failover
                    && report.intent != Intent::Close
                    && (*live_until..live_until + DOUBT_MS).contains(&now)
            }
            None => {
                self.owner.is_none() && self.head.epoch > 0 && self.settles_at > 0 && now < self.settles_at + DOUBT_MS
            }
        }
    }

    pub fn is_switch_planned(&self, now: u64) -> bool {
        self.next_writer(now).is_some_and(|id| self.members[id].is_planned)
    }

    pub fn forget_dead(&mut self, now: u64) {
        self.members.retain(|id, member| {
            let kept_ms = match (self.owner.as_ref() == Some(id), member.report.intent) {
                _ if member.is_open_capture(&self.head) => VANISHED_MS,
                (true, Intent::Close) => DEAD_MS,
                (true, _) if member.report.role == Role::Failover => DEAD_WRITER_MS,
                (false, Intent::Close) => 0,
                _ => DEAD_MS,
            };
            now < member.live_until + kept_ms
        });
    }

    pub fn is_vacant(&self, now: u64) -> bool {
        now >= self.written_until.max(self.writer().map_or(0, |writer| writer.live_until)) + VACANT_MS
    }

    /// Whether an application with roles lacks its writer. One that has closed the database everywhere does not.
    pub fn misses_writer(&self, now: u64) -> bool {
        let mut open = self.members.values().filter(|member| member.report.intent != Intent::Close);
        self.is_vacant(now) && open.any(|member| matches!(member.report.role, Role::Failover | Role::Replica))
    }

    /// The capture that should be reporting, and is not.
    pub fn vanished_capture(&self, now: u64) -> Option<&Member> {
        self.members.values().find(|member| member.is_open_capture(&self.head) && member.live_until <= now)
    }

    /// The reports from which another leader would expect the same captures. They change only when one starts, closes
    /// or vanishes.
    pub fn open_captures(&self, now: u64) -> impl Iterator<Item = Exchange> {
        self.members.values().filter(|member| member.is_open_capture(&self.head)).map(move |member| {
            let Report { path, id, incarnation, role, epoch, commit, interval_ms, .. } = member.report.clone();
            let report = Report { path, id, incarnation, role, epoch, ..Report::default() };
            let report =
                if member.live_until > now { Report { interval_ms, ..report } } else { Report { commit, ..report } };
            Exchange { host: member.host.clone(), reports: vec![report], ..Exchange::default() }
        })
    }

    pub fn next_writer(&self, now: u64) -> Option<&String> {
        let waiting = self.members.iter().filter_map(|(id, member)| Some((member.requested?, id)));
        waiting.filter(|((_, last), _)| now < last + LIVE_MS).min_by_key(|((first, _), _)| *first).map(|(_, id)| id)
    }

    /// What time alone can change in its view.
    pub fn liveness(&self, now: u64) -> (usize, usize, bool, bool) {
        let live = self.members.values().filter(|member| member.live_until > now).count();
        (self.members.len(), live, self.is_vacant(now), self.next_writer(now).is_some())
    }

    pub fn view(&self, path: &str, group: u32, now: u64) -> View {
        let status = |member: &Member| {
            let Member { report, host, live_until, .. } = member;
            let has_vanished = *live_until <= now && member.is_open_capture(&self.head);
            let writer = self.writer().is_some_and(|writer| writer.report.id == report.id);
            CopyStatus {
                id: report.id.clone(),
                host: host.clone(),
                role: report.role,
                writer,
                live: *live_until > now,
                commit: report.commit,
                lag_bytes: if writer { 0 } else { self.head.next.0.saturating_sub(report.offset) },
                unsent: report.unsent,
                error: report.error.clone().or_else(|| has_vanished.then(|| "vanished".to_owned())),
            }
        };
        View {
            path: path.to_owned(),
            group,
            incarnation: self.head.incarnation.get(),
            offset: self.head.next.0,
            epoch: self.head.epoch,
            next_writer: self.next_writer(now).cloned(),
            settling: self.owner.is_none() && self.head.epoch > 0 && now < self.settles_at,
            vacant: self.is_vacant(now),
            copies: self.members.values().map(status).collect(),
        }
    }
}
