//! Opens, serves and closes the PDS within the server process.
//!
//! If the PDS fails to open, the other services still run. Its routes return 503, and the status and the log give the
//! reason.
//!
//! A session is one period in which this node leads the PDS: in a cluster, one term. Each has its own runtime (`Host`)
//! and routers. The zone is the PDS's domain. A witness file records the highest sequence number issued, so that a
//! restore does not reuse any.

mod password;
mod poll;
mod relays;
mod status;

use super::data::{PdsAbsence, pds_absence};
use crate::config::{PdsSettings, Settings, load_cipher};
use crate::exit;
use anyhow::{Context as _, Result};
use highwater_disk::{OsDisk, SystemClock, SystemRandom};
use highwater_host::partition::{Link, Phase};
use highwater_host::{Boot, Dependencies, Host, Running, witness};
use highwater_http::mount::{Mounted, Routers};
use highwater_http::problems::node::NO_ZONE;
use highwater_node::{Config, Handle};
use highwater_pds::lifecycle::Announce;
use highwater_pds::names::Zone;
use highwater_xrpc::gateway::Gateway;
use highwater_xrpc::{Auth, AuthOptions, Context, operator};
use relays::Relays;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

/// The PDS directory's name within the data directory.
pub const DIRECTORY: &str = "pds";
/// The witness file in the data directory, which detects a rollback or loss of the PDS directory alone.
const HIGH_WATER_MARK_FILE: &str = "pds.known";

/// The overall timeout for closing firehose sockets. Each socket also has its own.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(8);

/// The interval of a leader's periodic work.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval of attempts after a member has failed to serve.
const RETRY: Duration = Duration::from_secs(5);
/// How often a follower writes its witness files.
const WITNESS_INTERVAL: Duration = Duration::from_secs(10);

/// The PDS of this node.
pub struct PdsService {
    /// What the listeners serve.
    pub mounted: Mounted,
    node: Arc<PdsNode>,
    /// The session that began before the listeners opened.
    first: Option<LeaderSession>,
    stopping: watch::Sender<bool>,
    supervisor: Option<JoinHandle<Result<()>>>,
}

/// The state that is kept across sessions.
struct PdsNode {
    settings: PdsSettings,
    config: Config,
    local: Option<SocketAddr>,
    link: Link,
    gateway: Arc<Gateway>,
    page: watch::Sender<Option<Arc<status::Page>>>,
    is_absent_by_settings: Arc<AtomicBool>,
}

/// A session in which this node leads.
struct LeaderSession {
    context: Arc<Context>,
    auth: Arc<Auth>,
    running: Running,
    relays: Arc<Relays>,
    boot: Boot,
}

/// Builds the runtime's options.
fn host_options(settings: &PdsSettings, config: &Config, zone: &Zone) -> highwater_host::Options {
    let data = &config.data;
    let mut options = highwater_host::Options::new(data.join(DIRECTORY), zone.to_string());
    options.log.segment_bytes = config.wal_segment_bytes;
    options.log.log_bytes_max = config.wal_bytes_max;
    highwater_host::Options {
        announce: if settings.on_first_write { Announce::OnFirstWrite } else { Announce::OnActivation },
        retention_seconds: settings.events_seconds,
        handle_domains: settings.handle_domains.clone(),
        events_bytes_max: settings.events_bytes_max,
        account_limit: settings.account_limit,
        // That file is the original's.
        witness_path: settings.witness_path.clone().filter(|_| !highwater_node::data_dir::rehearsal::is_on()),
        witness_beside_path: Some(data.join(HIGH_WATER_MARK_FILE)),
        ..options
    }
}

/// Builds the XRPC options.
fn xrpc_options(settings: &PdsSettings, zone: &Zone) -> highwater_xrpc::Options {
    let mut options = highwater_xrpc::Options::new(zone);
    if let Some(url) = &settings.url_public {
        options.public_url.clone_from(url);
    }
    options.contact.clone_from(&settings.contact);
    options.blob_bytes_max = settings.blob_bytes_max;
    match settings.rates {
        None => options.rates.enabled = false,
        Some([requests, hour, day, sessions]) => {
            options.rates.requests_per_5_min = requests;
            options.rates.points_per_hour = hour;
            options.rates.points_per_day = day;
            options.rates.sessions_per_5_min = sessions;
        }
    }
    options
}

/// Opens or creates the PDS, or returns `None` if it is disabled.
///
/// # Errors
/// The settings are invalid. A PDS that fails to open is not an error here.
pub async fn open(
    settings: &Settings,
    config: &Config,
    local: Option<SocketAddr>,
    handle: &Handle,
) -> Result<Option<PdsService>> {
    let Some(pds) = settings.pds().map_err(exit::usage_error)? else { return Ok(None) };
    pds.check_files().map_err(exit::usage_error)?;
    for note in pds.notes(&config.data) {
        tracing::warn!(event = "pds_settings", "{note}");
    }
    let link = handle.pds();
    let gateway = Gateway::start(link.clone());
    let node = Arc::new(PdsNode {
        settings: pds,
        config: config.clone(),
        local,
        link,
        gateway,
        page: watch::Sender::new(None),
        is_absent_by_settings: Arc::default(),
    });
    let first = node.try_to_lead().await?;
    let told = Arc::new(status::Source {
        gateway: Arc::clone(&node.gateway),
        page: node.page.subscribe(),
        is_absent_by_settings: Arc::clone(&node.is_absent_by_settings),
    });
    let mounted = Mounted { routers: Ok(node.gateway.routers()), told };
    Ok(Some(PdsService { mounted, node, first, stopping: watch::Sender::new(false), supervisor: None }))
}

#[derive(Debug, thiserror::Error)]
enum CannotServe {
    #[error("{NO_ZONE}")]
    NoZone,
    /// Its data is not on this node.
    #[error("{0}")]
    Absent(PdsAbsence),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("{0}")]
    Failed(String),
}

impl PdsNode {
    /// The zone in which this node would serve, or why it cannot.
    fn zone(&self) -> Result<Zone, CannotServe> {
        if !self.link.is_replicated()
            && let Some(why) = pds_absence(&self.config.data, self.link.node())?
        {
            return Err(CannotServe::Absent(why));
        }
        let shared = self.link.inspect(|replica| replica.machine.group.identity.clone()).flatten();
        let shared =
            shared.filter(|_| self.link.is_replicated()).and_then(|identity| identity.zone.parse::<Zone>().ok());
        match (&self.settings.zone, shared) {
            // Login sessions name the zone, so every node of a local cluster must use the same port in it.
            (None, Some(zone)) if zone.host() == "localhost" && self.local.is_some() => Ok(zone),
            (None, Some(_)) => Err(CannotServe::NoZone),
            _ => self.settings.zone_at(self.local).ok_or(CannotServe::NoZone),
        }
    }

    /// Begins a session if this node leads, and otherwise records whether it could.
    async fn try_to_lead(self: &Arc<Self>) -> Result<Option<LeaderSession>> {
        let node = Arc::clone(self);
        Ok(tokio::task::spawn_blocking(move || node.lead_or_follow()).await?)
    }

    fn lead_or_follow(&self) -> Option<LeaderSession> {
        let started = self.zone().and_then(|zone| {
            // Before the startup work, during which the replica must not hand over.
            self.link.set_hosting(self.gateway.problem().is_none());
            self.start(&zone).map_err(|error| CannotServe::Failed(self.report_failure(&error)))
        });
        self.link.set_hosting(started.is_ok());
        let is_absent = matches!(started, Err(CannotServe::NoZone | CannotServe::Absent(PdsAbsence::OnNode(_))));
        self.is_absent_by_settings.store(is_absent, Ordering::Relaxed);
        match started {
            Ok(Some(open)) => return Some(open),
            Ok(None) => self.gateway.follow(None),
            Err(why) => self.gateway.follow(Some(why.to_string())),
        }
        None
    }

    /// Writes a follower's witness files. On the leader, the runtime writes them.
    async fn record_witnesses(self: &Arc<Self>) -> Result<()> {
        let node = Arc::clone(self);
        let record = move || {
            let Some(zone) = node.zone().ok().filter(|_| node.link.is_replicated()) else { return };
            let disk = OsDisk::private_in(&node.config.data.join(DIRECTORY));
            witness::record_replica(&node.link, &disk, &host_options(&node.settings, &node.config, &zone));
        };
        Ok(tokio::task::spawn_blocking(record).await?)
    }

    fn report_failure(&self, error: &anyhow::Error) -> String {
        let why = format!("{error:#}");
        if self.gateway.problem().as_ref() != Some(&why) {
            tracing::error!(
                event = "pds_not_opened",
                why,
                "cannot open the PDS; streams are still served. See docs/operations/corruption.md"
            );
        }
        why
    }

    /// Runs the startup sequence of a session, if this node leads. This blocks.
    fn start(&self, zone: &Zone) -> Result<Option<LeaderSession>> {
        let settings = &self.settings;
        let sealer = settings.encryption_file.as_deref().map(load_cipher).transpose()?;
        let dependencies = Dependencies {
            disk: Arc::new(OsDisk::private_in(&self.config.data.join(DIRECTORY))),
            clock: Arc::new(SystemClock::new()),
            random: Box::new(SystemRandom),
            sealer,
        };
        let admin_password = settings.admin_password_file.as_deref().map(password::read).transpose()?.flatten();
        let Some((host, worker, boot)) =
            Host::join(&self.link, host_options(settings, &self.config, zone), dependencies)?
        else {
            return Ok(None);
        };
        let running = worker.spawn().context("cannot start the PDS threads")?;
        let auth = match Auth::open(&host, AuthOptions { admin_password, ..AuthOptions::default() }) {
            Ok(auth) => Arc::new(auth),
            Err(_) if self.link.is_replicated() && !host.is_current() => return Ok(None),
            Err(error) => {
                drop(running.stop());
                return Err(error.into());
            }
        };
        relays::start_tracking(&host, &settings.relays, boot.frames > 0);
        let relays =
            Arc::new(Relays::new(settings, host.clone(), &xrpc_options(settings, zone).public_url, &self.config.data));
        let dependencies = highwater_xrpc::Dependencies {
            clock: host.clock(),
            random: Box::new(SystemRandom),
            gatekeeper: auth.clone(),
        };
        let context = Arc::new(
            Context::new(host.clone(), xrpc_options(settings, zone), dependencies)
                .with_services(settings.services.clone()),
        );
        relays.hold_subscriptions(&context);
        let routers = Routers {
            xrpc: highwater_xrpc::router(context.clone()),
            operator: operator::router(context.clone(), relays.clone()),
        };
        self.page.send_replace(Some(Arc::new(status::Page(host, context.clone(), relays.clone()))));
        self.gateway.lead(context.clone(), routers);
        Ok(Some(LeaderSession { context, auth, running, relays, boot }))
    }

    /// Serves whenever this node leads, until `stopping` is set.
    async fn supervise(
        self: Arc<Self>,
        mut open: Option<LeaderSession>,
        stopping: watch::Receiver<bool>,
    ) -> Result<()> {
        let mut attempted = Instant::now();
        let mut witnessed = Instant::now();
        let mut was_replicated = false;
        let mut poll = poll::Poll::new(&self.link, &stopping);
        loop {
            if let Some(open) = open.take() {
                let stopped = self.serve(open, &stopping).await;
                if *stopping.borrow() {
                    return stopped;
                }
            }
            poll.wait().await;
            if *stopping.borrow() {
                return self.record_witnesses().await;
            }
            if witnessed.elapsed() >= WITNESS_INTERVAL {
                self.record_witnesses().await?;
                witnessed = Instant::now();
            }
            let is_due = match self.gateway.problem() {
                // On a single node only the operator can change anything.
                Some(_) if self.link.membership().is_none() => false,
                // Also retry as soon as replication begins or ends, because the failure may no longer apply.
                Some(_) => attempted.elapsed() >= RETRY || self.link.is_replicated() != was_replicated,
                None => self.link.phase() == Phase::Leading || attempted.elapsed() >= MAINTENANCE_INTERVAL,
            };
            if is_due {
                was_replicated = self.link.is_replicated();
                open = self.try_to_lead().await?;
                attempted = Instant::now();
            }
        }
    }

    /// Runs one session's background work until it ends or the server stops.
    async fn serve(&self, open: LeaderSession, stopping: &watch::Receiver<bool>) -> Result<()> {
        let LeaderSession { context, auth, running, relays, boot } = open;
        let mut tasks = JoinSet::new();
        if let Some(path) = &self.settings.admin_password_file {
            tasks.spawn(password::follow(path.clone(), auth));
        }
        tokio::spawn(highwater_xrpc::upkeep(context.clone()));
        if !relays.check_on_boot && boot.relay_poke_pending {
            tracing::warn!(
                event = "relay_poke_pending",
                "relays may be out of sync with this server; run `highwater pds announce`"
            );
        }
        relays.watch(&context);
        let mut upkeep_at = Instant::now();
        let mut poll = poll::Poll::new(&self.link, stopping);
        while !*stopping.borrow() && context.host.is_current() {
            if Instant::now() >= upkeep_at {
                self.gateway.expire_transfers();
                let host = context.host.clone();
                if let Err(why) = tokio::task::spawn_blocking(move || host.replicate()).await? {
                    tracing::warn!(event = "pds_not_replicated", why, "cannot begin to replicate the PDS; retrying");
                }
                upkeep_at = Instant::now() + MAINTENANCE_INTERVAL;
            }
            poll.wait().await;
        }
        self.gateway.follow(None);
        self.page.send_replace(None);
        let is_deposed = self.link.is_replicated() && !context.host.is_current();
        tokio::spawn(async move { context.close().await });
        let stopped = tokio::task::spawn_blocking(move || running.stop()).await?;
        stopped
            .or_else(|why| if is_deposed { Ok(()) } else { Err(anyhow::Error::msg(why)) })
            .context("the PDS did not close cleanly")
    }
}

impl PdsService {
    /// Starts the background work, and follows the leadership from now on. Call this once the listeners are open.
    /// Further calls do nothing.
    pub fn begin(&mut self) {
        if self.supervisor.is_some() {
            return;
        }
        let supervisor = Arc::clone(&self.node).supervise(self.first.take(), self.stopping.subscribe());
        self.supervisor = Some(tokio::spawn(supervisor));
    }

    /// Returns a function that gives the runtime of the session that is current when it is called.
    pub fn host(&self) -> impl Fn() -> Option<Host> + Send + Sync + use<> {
        let page = self.node.page.subscribe();
        move || page.borrow().as_ref().map(|page| page.0.clone())
    }

    /// Disconnects the firehose subscribers, and records what the relays have read. Writes continue.
    pub async fn disconnect_subscribers(&self) {
        self.node.gateway.close();
        let Some(page) = self.node.page.borrow().clone() else { return };
        if tokio::time::timeout(CLOSE_TIMEOUT, page.1.close()).await.is_err() {
            tracing::warn!(event = "sockets_cut", "firehose subscribers were disconnected at shutdown");
        }
        page.2.check_before_stop(&page.1).await;
    }

    /// Shuts the PDS down, after requests have stopped.
    ///
    /// # Errors
    /// Its last checkpoint failed.
    pub async fn stop(self) -> Result<()> {
        self.node.gateway.drain().await;
        self.stopping.send_replace(true);
        let Some(supervisor) = self.supervisor else { return Ok(()) };
        supervisor.await?
    }
}
