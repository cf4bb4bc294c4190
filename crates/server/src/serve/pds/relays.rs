//! Keeps the configured relays connected, by making the requests that `highwater_pds::relay` schedules.
//!
//! An AT Protocol relay subscribes to this PDS's firehose. This module checks each relay with `getHostStatus`, and asks
//! it to subscribe with `requestCrawl`.

mod audit;
mod requests;
mod restarts;

use crate::config::PdsSettings;
use highwater_api::pds_status;
use highwater_base::Clock as _;
use highwater_base::Lock as _;
use highwater_client::{Client, Options, SetupError, TokenSource};
use highwater_disk::SystemClock;
use highwater_host::{Host, Refused};
use highwater_node::data_dir::rehearsal;
use highwater_pds::frame::Kind;
use highwater_pds::relay::delivery::Lookup;
use highwater_pds::relay::health::{Fault, Health};
use highwater_pds::relay::introduction::Introduction;
use highwater_pds::relay::subscriptions::FutureChecks;
use highwater_pds::relay::{CRAWL_MS, Crawl, Local, Monitor, Report, events_in_last_hour, introduction};
use highwater_pds::{AccountId, Fact};
use highwater_xrpc::operator::{Announcer, CrawlOutcome};
use highwater_xrpc::{Context, SubscriptionHold};
use requests::{HostStatus, RelayError, text};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
/// How long a relay may be silent. `pds announce` waits ten seconds for this server, which must respond before that.
const RELAY_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a sampled commit gets to reach the relay. On a busy PDS the last one is always in flight.
const SAMPLE_DELAY: Duration = Duration::from_secs(3);

#[derive(Default)]
struct RelayState {
    monitor: Monitor,
    health: Health,
    future_checks: FutureChecks,
    /// The subscriptions that wait for a check.
    holds: Option<Receiver<SubscriptionHold>>,
    report: Report,
    checked_ms: Option<u64>,
    /// Why the last status check failed.
    unreachable: Option<String>,
    accepted_ms: Option<u64>,
    outcome: Option<CrawlOutcome>,
}

struct Relay {
    url: String,
    state: Mutex<RelayState>,
    /// Held during a tick, so that it stores no older verdict over that of the final check.
    checking: Mutex<()>,
}

impl Relay {
    fn lock_state(&self) -> MutexGuard<'_, RelayState> {
        self.state.locked()
    }
}

/// The configured relays.
pub struct Relays {
    relays: Vec<Relay>,
    host: Host,
    /// The data directory, as a word of a shell command.
    data: String,
    /// This server's host name, as relays know it.
    hostname: String,
    pub check_on_boot: bool,
    client: Result<Client, Arc<SetupError>>,
    clock: SystemClock,
    /// Held during a probe, so that the thread of another relay does not take it for a write.
    probing: Mutex<()>,
}

/// Records, once, which relays may have read from an earlier release or a replaced server, and the events
/// from before each was configured or the data was restored.
pub(super) fn start_tracking(host: &Host, urls: &[String], has_sent: bool) {
    let mut values = host.state(|state| introduction::start_tracking(state, urls, has_sent));
    for url in urls {
        values.extend(host.state(|state| Health::load(state, url).unstored_exemption(state, url)));
    }
    if !values.is_empty()
        && let Err(error) = host.store_values(values)
    {
        tracing::warn!(event = "relay_new", %error, "cannot record which relays are new");
    }
}

fn load_health(host: &Host, url: &str, now: u64) -> Health {
    let mut health = host.state(|state| Health::load(state, url));
    if rehearsal::check().is_ok() {
        health.resume(now, |cursor| {
            host.event_time_after(cursor).map_or(0, |at| host.now().0.saturating_sub(at.0) / 1_000)
        });
    }
    health
}

impl Relays {
    pub fn new(settings: &PdsSettings, host: Host, public_url: &str, data: &Path) -> Self {
        let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        let monitor =
            host.state(|state| Monitor::new(state.sequence.ceiling(), settings.check_on_boot, state.poke_pending));
        let clock = SystemClock::new();
        let relay = |url: &String| Relay {
            url: url.clone(),
            checking: Mutex::default(),
            state: RelayState {
                monitor: monitor.clone(),
                health: load_health(&host, url, clock.monotonic()),
                ..RelayState::default()
            }
            .into(),
        };
        let options = Options { token: TokenSource::none(), patience: RELAY_TIMEOUT, ..Options::from_environment() };
        Self {
            relays: settings.relays.iter().map(relay).collect(),
            data: highwater_sqlite::capture::quoted(data.display()),
            host,
            hostname: public_url.rsplit('/').next().unwrap_or_default().to_owned(),
            check_on_boot: settings.check_on_boot && !settings.relays.is_empty(),
            client: Client::new(options).map_err(Arc::new),
            clock,
            probing: Mutex::default(),
        }
    }

    /// Watches each relay on its own thread, so a slow one delays neither the others nor shutdown.
    pub fn watch(self: &Arc<Self>, context: &Arc<Context>) {
        for index in 0..self.relays.len() {
            let (this, context) = (Arc::clone(self), Arc::clone(context));
            std::thread::spawn(move || {
                let relay = &this.relays[index];
                while this.host.ended().is_none() {
                    this.tick(relay, &context);
                    this.audit(relay, &context);
                    this.compare_erasure(relay);
                    std::thread::sleep(TICK);
                }
            });
        }
    }

    fn tick(&self, relay: &Relay, context: &Context) {
        let _checking = relay.checking.locked();
        self.check_subscribers_cursors(relay, context);
        let probing = self.probing.locked();
        // Read first, so that every counted subscription is already among the subscribers.
        let joins = context.joins_without_cursor();
        let local = self.local(context.subscribers() > 0);
        let newest = self.host.state(|state| state.sequence.durable);
        let mut state = relay.lock_state();
        let fault = state.health.fault();
        // No relay is meant to read a rehearsal.
        if rehearsal::check().is_ok() {
            state.health.tick(local, newest);
        }
        let is_scheduled = state.monitor.tick(local);
        if is_scheduled {
            state.health.allow_faults();
        }
        let is_health_due = state.health.is_check_due(local.now);
        let is_introduction_due = state.health.introduction().tick(local, joins);
        let changed = (state.health.fault() != fault).then(|| state.health.clone());
        drop((state, probing));
        if let Some(health) = changed {
            self.store(&relay.url, &health);
        }
        if is_scheduled || is_health_due {
            let needs_crawl = self.check(relay, context, local, is_scheduled);
            if needs_crawl {
                self.request_crawl(relay, local);
            }
            let cursor = relay.lock_state().health.cursor_to_look_up(self.clock.monotonic());
            if let Some(cursor) = cursor {
                self.look_up_unconfirmed(relay, cursor, local.subscribed);
            }
        } else if is_introduction_due {
            let response = self.check_for_subscriber(relay, context, None);
            let afterwards = self.local(local.subscribed);
            relay.lock_state().health.introduction().checked(afterwards, response.check());
        } else {
            return;
        }
        let pending = relay.lock_state().health.introduction().clone();
        let is_new = relay.lock_state().health.take_introduction(joins);
        if is_new && let Err(error) = self.introduce_accounts(relay, &pending) {
            tracing::warn!(event = "resync_failed", relay = relay.url, %error, "cannot announce the accounts; retrying");
            relay.lock_state().health.introduction().failed(self.clock.monotonic());
        }
        let needs_probe = relay.lock_state().health.take_probe(local.now);
        if needs_probe {
            self.probe(relay);
        }
        let health = relay.lock_state().health.clone();
        self.store(&relay.url, &health);
    }

    /// Tells a resting or unreported cursor from a stall without sending an event.
    fn look_up_unconfirmed(&self, relay: &Relay, cursor: u64, subscribed: bool) {
        let is_sample = relay.lock_state().health.needs_only_sample();
        let accounts = if is_sample { self.sample_after(cursor) } else { self.host.accounts_after(cursor) };
        let Some(accounts) = accounts else { return self.check_by_crawl(relay, subscribed) };
        let mut findings = Vec::new();
        for (account, events) in accounts {
            let read_row = || self.host.state(|state| state.accounts.get(&account).cloned());
            let Some(row) = read_row() else { return };
            if is_sample {
                std::thread::sleep(SAMPLE_DELAY);
            }
            let lookup = match self.repo_status(relay, row.did.as_str()) {
                Ok(Lookup::Failed(_)) | Err(_) => return self.check_by_crawl(relay, subscribed),
                Ok(lookup) => lookup,
            };
            let before = row.head.map(|head| head.rev);
            let after = read_row().and_then(|row| row.head).map(|head| head.rev);
            let Some(finding) = lookup.finding(row.position(), [before, after], &events) else {
                return relay.lock_state().health.found_lacking();
            };
            findings.push(finding);
        }
        let local = self.local(subscribed);
        relay.lock_state().health.looked_up(local, cursor, &findings);
    }

    /// The accounts of the last commit and the last event, with their events after `cursor`.
    fn sample_after(&self, cursor: u64) -> Option<BTreeMap<AccountId, Vec<Kind>>> {
        let (newest, writer) = self.host.state(|state| (state.sequence.durable, introduction::first_account(state)));
        let last = self.host.accounts_after(newest.saturating_sub(1))?;
        let Some(mut accounts) = self.host.accounts_after(cursor) else { return Some(last) };
        accounts.retain(|account, _| Some(*account) == writer || last.contains_key(account));
        Some(accounts)
    }

    /// Tells a relay that serves neither status method from a proxy for a dead one.
    fn check_by_crawl(&self, relay: &Relay, subscribed: bool) {
        let local = self.local(subscribed);
        if !relay.lock_state().health.needs_crawl_check(local) {
            return;
        }
        let result = match self.call_request_crawl(relay) {
            Ok((status, body)) => Crawl::of(status, body["error"].as_str()),
            Err(_) => Crawl::Failed,
        };
        relay.lock_state().health.crawl_checked(self.clock.monotonic(), result);
    }

    fn probe(&self, relay: &Relay) {
        let Some(account) = self.host.state(introduction::probe_account) else { return };
        let _probing = self.probing.locked();
        let before = self.host.state(|state| state.sequence.durable);
        if let Err(error) = self.host.repeat_status(account).wait() {
            tracing::warn!(event = "resync_failed", relay = relay.url, %error, "cannot send a probe");
            return;
        }
        let now = self.clock.monotonic();
        if !relay.lock_state().health.is_idle() {
            return relay.lock_state().health.probed(now, before);
        }
        // A stranger may have caused this event, so it begins a fault at no relay.
        for mut state in self.relays.iter().map(Relay::lock_state) {
            state.health.prompt();
            state.health.probed(now, before);
            state.monitor.ignore_probe(before);
        }
    }

    fn introduce_accounts(&self, relay: &Relay, pending: &Introduction) -> Result<(), Refused> {
        tracing::info!(
            event = "relay_new",
            relay = relay.url,
            "a relay is new or has missed events; announcing the accounts"
        );
        let mut relay_state = relay.lock_state();
        self.host.state(|state| relay_state.health.audit().restart(state));
        drop(relay_state);
        for account in self.host.state(|state| pending.owed_accounts(state)) {
            match self.host.introduce(account).wait() {
                Ok(()) => {}
                Err(refused @ Refused::Unsettled(_)) => return Err(refused),
                // One corrupt account must not make the others be announced over and over.
                Err(refused) => {
                    tracing::warn!(event = "resync_failed", account = account.0, %refused, "cannot announce this account again");
                }
            }
        }
        Ok(())
    }

    fn local(&self, subscribed: bool) -> Local {
        Local { now: self.clock.monotonic(), seq: self.host.state(|state| state.sequence.ceiling()), subscribed }
    }

    /// This server's state after a relay's response, and the newest event that the relay should reach.
    fn after_response(&self, before: Local, response: &HostStatus) -> (Local, u64) {
        let _probing = self.probing.locked();
        let afterwards = self.local(before.subscribed);
        let has_no_cursor = response.normalized.seq == Some(0);
        let newest = self.host.state(|state| {
            // A new relay gets no events, and so no cursor, until there is an account to announce.
            if has_no_cursor && introduction::first_account(state).is_none() { 0 } else { state.sequence.durable }
        });
        (afterwards, newest)
    }

    /// Calls `getHostStatus`. Returns whether to request a crawl, which only a check that the monitor scheduled does.
    fn check(&self, relay: &Relay, context: &Context, local: Local, is_scheduled: bool) -> bool {
        let response = self.host_status(relay);
        let rollback = self.find_rollback(relay, &response);
        let mut relay_state = relay.lock_state();
        self.host.state(|state| relay_state.health.expect_accounts(state));
        drop(relay_state);
        let sent = context.sent();
        let (afterwards, newest) = self.after_response(local, &response);
        let mut state = self.update(relay, |health| {
            if let Some(cursor) = rollback {
                health.found_rollback(cursor);
            }
            self.host.state(|state| health.observe(state, sent, response.check()));
            health.checked(afterwards, newest, response.check());
        });
        let report = response.report;
        match &report {
            Ok(report) => self.log_changes(&relay.url, &state.report, report),
            Err(why) => {
                tracing::warn!(
                    event = "relay_unreachable",
                    relay = relay.url,
                    why = why.to_string(),
                    "relay did not respond; retrying"
                )
            }
        }
        state.monitor.reported(afterwards, &response.normalized);
        let crawl = is_scheduled && state.monitor.checked(local, report.is_ok().then_some(&response.normalized));
        state.unreachable = report.as_ref().err().map(ToString::to_string);
        state.checked_ms = Some(self.clock.wall().0);
        state.report = report.unwrap_or_default();
        if !crawl && local.subscribed && state.report.status.as_deref() == Some("active") {
            state.outcome.take_if(|last| last.outcome != "asked");
        }
        crawl
    }

    /// Stores a change before it shows, so that no restart clears a reported problem. The status does not wait for that.
    fn update<'a>(&self, relay: &'a Relay, change: impl Fn(&mut Health)) -> MutexGuard<'a, RelayState> {
        let mut health = relay.lock_state().health.clone();
        change(&mut health);
        self.store(&relay.url, &health);
        let mut state = relay.lock_state();
        change(&mut state.health);
        state
    }

    fn store(&self, relay: &str, health: &Health) {
        let values = self.host.state(|state| health.unstored_values(state, relay));
        if !values.is_empty()
            && let Err(error) = self.host.store_values(values)
        {
            tracing::warn!(event = "relay_inactive", relay, %error, "cannot record the relay's state; retrying at its next check");
        }
    }

    /// The relay's fault, with its cause and remedy.
    fn describe_fault(&self, relay: &Relay) -> Option<String> {
        let fault = relay.lock_state().health.fault()?;
        let unreachable = relay.lock_state().unreachable.clone();
        if let (Fault::Unread, Some(why)) = (fault, unreachable) {
            return Some(format!(
                "does not respond ({why}), and has not confirmed the latest events. Check its URL in pds.relays, and \
                 run `highwater pds announce --force` once it is back"
            ));
        }
        if fault == Fault::Unread && relay.lock_state().health.awaits_first_crawl() {
            return Some("has not been told of this PDS's accounts. Run `highwater pds announce --force`".to_owned());
        }
        if fault == Fault::Unread && relay.lock_state().health.is_absent_since_startup() {
            let text = "has not confirmed the last events from before this PDS started, and may lack them. Run \
                        `highwater pds announce --force`";
            return Some(text.to_owned());
        }
        let subscribed = !self.host.status().subscribers.is_empty();
        let now = self.host.now();
        let events = self.host.state(|state| events_in_last_hour(&state.events, now));
        let advice = fault.advice(&self.data, subscribed, events, self.host.options().account_limit);
        let has_refused = relay.lock_state().outcome.as_ref().is_some_and(|last| last.outcome == "refused");
        if fault == Fault::Unread && has_refused {
            return Some(format!(
                "{fault}. It refuses crawl requests, so first ask its operator to connect it to this PDS. {advice}"
            ));
        }
        Some(format!("{fault}. {advice}"))
    }

    fn log_changes(&self, relay: &str, before: &Report, report: &Report) {
        match report.status.as_deref().filter(|_| report.status != before.status) {
            Some("active") => tracing::info!(event = "relay_active", relay, "relay is subscribed to this server"),
            Some(status) => {
                tracing::warn!(event = "relay_inactive", relay, status, "relay does not report this server as active")
            }
            None => {}
        }
        let limit = self.host.options().account_limit;
        if report.accounts > Some(limit) && report.accounts != before.accounts {
            tracing::warn!(
                event = "relay_account_limit",
                relay,
                accounts = report.accounts,
                limit,
                "the relay's account limit is exceeded, so it drops some accounts' commits; ask its operator to \
                 raise the limit"
            );
        }
    }

    fn request_crawl(&self, relay: &Relay, local: Local) -> CrawlOutcome {
        let response = self.call_request_crawl(relay);
        // A web page is no evidence that a relay reads. It is only a warning here, since the request did not fail.
        let is_page = matches!(response, Err(RelayError::WebPage));
        let (result, message) = match response {
            Ok((status, body)) => {
                let why = text(&body["message"]).or_else(|| text(&body["error"])).unwrap_or_default();
                (Crawl::of(status, body["error"].as_str()), format!("status {status}: {why}"))
            }
            Err(why) if is_page => (Crawl::Accepted, why.to_string()),
            Err(why) => (Crawl::Failed, why.to_string()),
        };
        let (outcome, message) = match result {
            Crawl::Accepted => ("asked", is_page.then_some(message)),
            Crawl::Rejected => ("refused", Some(message)),
            Crawl::Failed => ("failed", Some(message)),
        };
        tracing::info!(event = "relay_asked", relay = relay.url, outcome, message);
        let crawl_outcome = CrawlOutcome { url: relay.url.clone(), outcome, message };
        let mut state = relay.lock_state();
        let local = Local { now: self.clock.monotonic(), ..local };
        state.monitor.crawled(local, result);
        state.health.crawl_requested(local.now, if is_page { Crawl::Rejected } else { result });
        state.outcome = Some(crawl_outcome.clone());
        if result != Crawl::Failed {
            state.unreachable = None;
        }
        if result == Crawl::Accepted {
            state.accepted_ms = Some(self.clock.wall().0);
        }
        drop(state);
        if self.relays.iter().all(|relay| relay.lock_state().accepted_ms.is_some())
            && self.host.state(|state| state.poke_pending)
            && let Err(error) = self.host.note(Fact::PokePending(false)).wait()
        {
            tracing::warn!(event = "relay_poke_pending", %error, "cannot record the crawl request; it stays pending");
        }
        crawl_outcome
    }

    /// Relays whose last request failed, or that do not read this server.
    pub fn failing(&self) -> u64 {
        let failing = self.relays.iter().map(Relay::lock_state).filter(|state| {
            state.unreachable.is_some()
                || state.health.fault().is_some()
                || state.outcome.as_ref().is_some_and(|last| last.outcome != "asked")
        });
        failing.count() as u64
    }
}

impl Announcer for Relays {
    fn announce(&self, host: &Host, force: bool) -> Vec<CrawlOutcome> {
        let announce = |relay: &Relay| {
            let ago = relay.lock_state().accepted_ms.map(|at| self.clock.wall().0.saturating_sub(at));
            let Some(ago) = ago.filter(|ago| *ago < CRAWL_MS && !force) else {
                let outcome = self.request_crawl(relay, self.local(!host.status().subscribers.is_empty()));
                if outcome.outcome == "refused" {
                    relay.lock_state().health.allow_probes(self.clock.monotonic());
                }
                return outcome;
            };
            let message = Some(format!("crawl requested {} s ago; use --force to repeat", ago / 1_000));
            CrawlOutcome { url: relay.url.clone(), outcome: "recent", message }
        };
        // All at once, so that silent relays do not add up.
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(self.relays.iter().map(|relay| scope.spawn(move || announce(relay))));
            threads.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
        })
    }

    fn problems(&self) -> Vec<String> {
        let describe = |relay: &Relay| Some(format!("the relay {} {}", relay.url, self.describe_fault(relay)?));
        self.relays.iter().filter_map(describe).collect()
    }

    fn notices(&self) -> Vec<String> {
        // No relay is meant to read a rehearsal.
        if rehearsal::check().is_err() {
            return Vec::new();
        }
        let describe = |relay: &Relay| Some(format!("the relay {} {}", relay.url, relay.lock_state().health.notice()?));
        self.relays.iter().filter_map(describe).collect()
    }

    fn lacks_accounts(&self) -> bool {
        self.relays.iter().any(|relay| relay.lock_state().health.audit().lacks_commits())
    }

    fn accounts_resent(&self) {
        for relay in &self.relays {
            drop(self.update(relay, |health| health.audit().resent()));
        }
    }

    fn compare_hidden_accounts(&self) {
        for relay in &self.relays {
            drop(self.update(relay, |health| self.host.state(|state| health.audit().compare_hidden_accounts(state))));
        }
    }

    fn look_up(&self, url: &str, did: &str) -> Option<Lookup> {
        let relay = self.relays.iter().find(|relay| relay.url == url)?;
        Some(self.repo_status(relay, did).unwrap_or_else(|why| Lookup::Failed(why.to_string())))
    }

    fn relays(&self) -> Value {
        let describe = |relay: &Relay| {
            let absent = self.host.status().subscribers.is_empty().then(|| "not connected".to_owned());
            let fault = self.describe_fault(relay);
            let mut state = relay.lock_state();
            let stored_accounts = state.health.introduction().counted_accounts();
            let failure = state.outcome.as_ref().and_then(|last| last.message.clone());
            let notice = state.health.notice().filter(|_| rehearsal::check().is_ok()).map(str::to_owned);
            let problem = match (fault, failure) {
                (Some(fault), Some(failure)) => Some(format!("{fault}. Last crawl request: {failure}")),
                (fault, failure) => fault.or(failure),
            };
            pds_status::Relay {
                url: relay.url.clone(),
                status: state.report.status.clone(),
                accounts: state.report.accounts.or(stored_accounts),
                seq: state.report.seq,
                checked_ms: state.checked_ms,
                asked_ms: state.accepted_ms,
                outcome: state.outcome.as_ref().map(|last| last.outcome.to_owned()),
                message: problem.or(state.unreachable.clone()).or(absent).or(notice),
            }
        };
        json!(Vec::from_iter(self.relays.iter().map(describe)))
    }
}
