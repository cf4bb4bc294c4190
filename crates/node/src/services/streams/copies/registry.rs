//! The copies of one group's databases, and what each watching process has yet to see. It does no I/O.

use super::database::{Database, LIVE_MS};
use super::takeovers::Takeovers;
use crate::api::databases::{DatabaseFacts, Unattended, Uncaptured};
use highwater_api::copies::{Cursor, Exchange, Intent, PROTECTED_SUFFIX, Report, Role, Update, View};
use highwater_base::Millis;
use highwater_stream::owner::DatabaseHead;
use std::collections::{BTreeMap, BTreeSet};

/// This limits the memory and the sweep. The copies of further databases poll, and claim without a request.
const DATABASES_MAX: usize = 8_192;

struct Entry {
    database: Database,
    /// The registry's version at its last change.
    version: u64,
    liveness: (usize, usize, bool, bool),
}

#[derive(Default)]
struct Watcher {
    seen_at: u64,
    /// The paths of its databases.
    paths: BTreeSet<String>,
    /// The version of the last change that it must act on.
    urgent_version: u64,
}

/// Times are monotonic milliseconds.
#[derive(Default)]
pub(super) struct CopyRegistry {
    group: u32,
    term: u64,
    began_at: u64,
    swept_at: u64,
    version: u64,
    entries: BTreeMap<String, Entry>,
    watchers: BTreeMap<u64, Watcher>,
    takeovers: Takeovers,
    /// A waiting request may be over.
    pub has_news: bool,
}

impl CopyRegistry {
    pub fn new(group: u32, term: u64, now: u64) -> Self {
        Self { group, term, began_at: now, swept_at: now, ..Self::default() }
    }

    pub fn has(&self, path: &str) -> bool {
        self.entries.contains_key(path)
    }

    pub fn add(&mut self, path: &str, head: DatabaseHead, now: u64) {
        if self.entries.len() < DATABASES_MAX {
            let settles_at = if self.takeovers.has_claim(path) { 0 } else { self.began_at + LIVE_MS };
            let database = Database::new(head, settles_at, now);
            self.entries.insert(path.to_owned(), Entry { liveness: database.liveness(now), database, version: 0 });
        }
    }

    /// Whether the watcher's earlier reports are gone.
    fn has_lost(&self, exchange: &Exchange) -> bool {
        let is_known = exchange.watcher.is_some_and(|id| self.watchers.contains_key(&id));
        exchange.cursors.first().is_some_and(|cursor| cursor.term != self.term || !is_known)
    }

    /// Takes a request's reports, and renews its watcher's earlier ones.
    pub fn record(&mut self, exchange: &Exchange, now: u64) {
        if self.has_lost(exchange) {
            return;
        }
        self.version += 1;
        for report in &exchange.reports {
            self.record_report(report, exchange, now);
        }
        let Some(watcher) = exchange.watcher.and_then(|id| self.watchers.get_mut(&id)) else { return };
        watcher.seen_at = now;
        watcher.paths.retain(|path| {
            let members = self.entries.get_mut(path).into_iter().flat_map(|entry| entry.database.members.values_mut());
            let mut is_watched = false;
            for member in members.filter(|member| member.watcher == exchange.watcher) {
                member.live_until = now + LIVE_MS;
                is_watched = true;
            }
            is_watched
        });
    }

    fn record_report(&mut self, report: &Report, exchange: &Exchange, now: u64) {
        let Some(Entry { database, version, .. }) = self.entries.get_mut(&report.path) else { return };
        database.report(report.clone(), &exchange.host, exchange.watcher, now);
        *version = self.version;
        self.has_news = true;
        if let Some(id) = exchange.watcher.filter(|_| database.members.contains_key(&report.id)) {
            let watcher = self.watchers.entry(id).or_default();
            if watcher.paths.insert(report.path.clone()) {
                watcher.urgent_version = self.version;
            }
        }
        let writer = database.writer().filter(|_| report.intent == Intent::Write);
        if let Some(watcher) = writer.and_then(|writer| self.watchers.get_mut(&writer.watcher?)) {
            watcher.urgent_version = self.version;
        }
    }

    pub fn record_claim(&mut self, path: &str, epoch: u64, lineage: [u8; 16], now: u64) {
        if self.entries.get(path).is_some_and(|entry| entry.database.is_switch_planned(now)) {
            self.takeovers.expect_owner(path, lineage);
        }
        self.takeovers.record_claim(path.to_owned(), epoch, lineage, Millis(now));
    }

    /// A command has changed the stream at `path`, or removed it.
    pub fn advance(&mut self, path: &str, head: Option<DatabaseHead>, claimant: Option<[u8; 16]>, now: u64) {
        let Some(Entry { database, version, .. }) = self.entries.get_mut(path) else { return };
        let Some(head) = head.filter(|head| head.incarnation == database.head.incarnation) else {
            // Their next requests are told to report again.
            for id in database.members.values().filter_map(|member| member.watcher) {
                self.watchers.remove(&id);
            }
            self.entries.remove(path);
            self.has_news = true;
            return;
        };
        let before = database.head.next;
        if head.next == before {
            return;
        }
        database.advance(head, claimant, now);
        self.version += 1;
        *version = self.version;
        // A copy that was already behind is reading the stream, so a busy one wakes its watcher only once per report.
        let is_waiting = |report: &Report| report.epoch == 0 && report.offset == before.0;
        for member in database.members.values().filter(|member| claimant.is_some() || is_waiting(&member.report)) {
            if let Some(watcher) = member.watcher.and_then(|id| self.watchers.get_mut(&id)) {
                watcher.urgent_version = self.version;
                self.has_news = true;
            }
        }
    }

    pub fn sweep(&mut self, now: u64) {
        self.swept_at = now;
        self.version += 1;
        self.takeovers.forget_old(Millis(now));
        self.watchers.retain(|_, watcher| !watcher.paths.is_empty() && now < watcher.seen_at + LIVE_MS);
        self.entries.retain(|_, Entry { database, version, liveness }| {
            database.forget_dead(now);
            if std::mem::replace(liveness, database.liveness(now)) != *liveness {
                *version = self.version;
            }
            !database.members.is_empty()
        });
    }

    /// Whether a request should wait no longer.
    pub fn is_urgent(&self, exchange: &Exchange, now: u64) -> bool {
        let Some(id) = exchange.watcher else {
            let is_free = |report: &Report| {
                let view = self.view_for(report, now);
                view.is_none_or(|view| view.is_free_for(&report.id) && (!view.settling || report.role == Role::Single))
            };
            return exchange.reports.first().is_none_or(is_free);
        };
        self.has_lost(exchange) || self.watchers.get(&id).is_some_and(|watcher| watcher.urgent_version > seen(exchange))
    }

    pub fn update(&self, exchange: &Exchange, now: u64) -> Update {
        let mut update = Update { urgent: self.is_urgent(exchange, now), ..Update::default() };
        if self.has_lost(exchange) {
            update.lost.push(self.group);
        } else if exchange.watcher.is_none() {
            update.databases.extend(exchange.reports.iter().filter_map(|report| self.view_for(report, now)));
        } else if let Some(watcher) = exchange.watcher.and_then(|id| self.watchers.get(&id)) {
            let has_changed =
                |path: &&String| self.entries.get(*path).is_some_and(|entry| entry.version > seen(exchange));
            update.databases.extend(watcher.paths.iter().filter(has_changed).filter_map(|path| self.view(path, now)));
            update.cursors.push(Cursor { group: self.group, term: self.term, version: self.version });
        }
        update
    }

    fn view_for(&self, report: &Report, now: u64) -> Option<View> {
        let mut view = self.view(&report.path, now)?;
        view.settling |= report.planned && self.entries[&report.path].database.is_writer_in_doubt(now);
        Some(view)
    }

    pub fn view(&self, path: &str, now: u64) -> Option<View> {
        Some(self.entries.get(path)?.database.view(path, self.group, now))
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    /// One exchange for each machine with open captures, as of the last sweep.
    pub fn open_captures(&self) -> Vec<Exchange> {
        let mut hosts = BTreeMap::<String, Vec<Report>>::new();
        for capture in self.entries.values().flat_map(|entry| entry.database.open_captures(self.swept_at)) {
            hosts.entry(capture.host).or_default().extend(capture.reports);
        }
        hosts.into_iter().map(|(host, reports)| Exchange { host, reports, ..Exchange::default() }).collect()
    }

    /// Adds what the health model needs, as of the last sweep.
    pub fn add_facts(&self, facts: &mut DatabaseFacts) {
        facts.contested.extend(self.takeovers.contested(Millis(self.swept_at)));
        for (path, Entry { database, .. }) in &self.entries {
            facts.uncaptured.extend(database.vanished_capture(self.swept_at).map(|member| Uncaptured {
                path: path.clone(),
                host: member.host.clone(),
                was_protected: member.report.id.ends_with(PROTECTED_SUFFIX),
            }));
            if database.misses_writer(self.swept_at) {
                let has_unsent = database.writer().is_some_and(|writer| writer.report.unsent);
                facts.unattended.push(Unattended { path: path.clone(), has_unsent, queues: database.queues.clone() });
            }
        }
    }
}

fn seen(exchange: &Exchange) -> u64 {
    exchange.cursors.first().map_or(0, |cursor| cursor.version)
}
