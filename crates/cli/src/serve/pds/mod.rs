//! Opens, serves and closes the PDS within the server process.
//!
//! If the PDS fails to open, the other services still run. Its routes return 503, and the status and the log give the
//! reason.

mod relays;
mod scrub;
mod status;

use crate::config::{PdsSettings, Settings, sealer};
use crate::exit;
use anyhow::{Context as _, Result};
use highwater_disk::{OsDisk, SystemClock, SystemRandom};
use highwater_host::{Boot, Dependencies, Host, Running};
use highwater_http::mount::{Mounted, Routers};
use highwater_http::problems::node::NO_ZONE;
use highwater_pds::lifecycle::Announce;
use highwater_pds::names::Zone;
use highwater_xrpc::{Auth, AuthOptions, Context, operator};
use relays::Relays;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The PDS directory's name within the data directory.
pub const DIRECTORY: &str = "pds";
/// The witness file in the data directory, which detects a rollback or loss of the PDS directory alone.
const HIGH_WATER_MARK_FILE: &str = "pds.known";

/// The overall timeout for closing firehose sockets. Each socket also has its own.
const CLOSING_WITHIN: Duration = Duration::from_secs(8);

/// The running PDS.
pub struct Accounts {
    /// What the listeners serve.
    pub mounted: Mounted,
    open: Option<Open>,
}

struct Open {
    context: Arc<Context>,
    running: Running,
    relays: Arc<Relays>,
    boot: Boot,
}

/// Builds the runtime's options.
fn host_options(settings: &PdsSettings, data: &Path, zone: &Zone) -> highwater_host::Options {
    highwater_host::Options {
        announce: if settings.on_first_write { Announce::OnFirstWrite } else { Announce::OnActivation },
        retention_seconds: settings.events_seconds,
        events_bytes_max: settings.events_bytes_max,
        account_limit: settings.account_limit,
        witness_path: settings.witness_path.clone(),
        witness_beside_path: Some(data.join(HIGH_WATER_MARK_FILE)),
        ..highwater_host::Options::new(data.join(DIRECTORY), zone.to_string())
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
pub async fn open(settings: &Settings, data: &Path, local: Option<SocketAddr>, node: u64) -> Result<Option<Accounts>> {
    let Some(pds) = settings.pds().map_err(exit::wrong)? else { return Ok(None) };
    if let Some(why) = super::data::pds_absent(data, node)? {
        tracing::info!(event = "pds_absent", "{why}");
        return Ok(Some(Accounts { mounted: status::refused(why), open: None }));
    }
    pds.check_files().map_err(exit::wrong)?;
    for note in pds.notes(data) {
        tracing::warn!(event = "pds_settings", "{note}");
    }
    let Some(zone) = pds.zone_at(local) else {
        return Ok(Some(Accounts { mounted: status::refused(NO_ZONE.to_owned()), open: None }));
    };
    let (opening, data) = (pds.clone(), data.to_path_buf());
    let opened = tokio::task::spawn_blocking(move || start(&opening, &data, &zone)).await?;
    Ok(Some(opened.unwrap_or_else(|error| {
        let why = format!("{error:#}");
        tracing::error!(
            event = "pds_not_opened",
            why,
            "cannot open the PDS; its files are unchanged and streams are still served. See \
             docs/operations/corruption.md"
        );
        Accounts { mounted: status::refused(why), open: None }
    })))
}

/// Opens the PDS and runs its startup sequence. This blocks.
fn start(settings: &PdsSettings, data: &Path, zone: &Zone) -> Result<Accounts> {
    let sealer = settings.encryption_file.as_deref().map(sealer).transpose()?;
    let dependencies = Dependencies {
        disk: Arc::new(OsDisk::private_in(&data.join(DIRECTORY))),
        clock: Arc::new(SystemClock::new()),
        random: Box::new(SystemRandom),
        sealer,
    };
    let (host, worker, boot) = Host::open(host_options(settings, data, zone), dependencies)?;
    let running = worker.spawn().context("cannot start the PDS threads")?;
    let admin_password = settings.admin_password_file.as_deref().map(read_password).transpose()?;
    let auth = Auth::open(&host, AuthOptions { admin_password, ..AuthOptions::default() })?;
    let relays = Arc::new(Relays::new(settings, host.clone(), xrpc_options(settings, zone).public_url));
    let dependencies = highwater_xrpc::Dependencies {
        clock: Arc::new(SystemClock::new()),
        random: Box::new(SystemRandom),
        gatekeeper: Arc::new(auth),
    };
    let context = Arc::new(
        Context::new(host.clone(), xrpc_options(settings, zone), dependencies).with_services(settings.services.clone()),
    );
    let routers = Routers {
        xrpc: highwater_xrpc::router(context.clone()),
        operator: operator::router(context.clone(), relays.clone()),
    };
    let mounted = Mounted { routers: Ok(routers), told: Arc::new(status::Page(host, context.clone(), relays.clone())) };
    Ok(Accounts { mounted, open: Some(Open { context, running, relays, boot }) })
}

/// Reads the first line of the admin password file.
fn read_password(path: &Path) -> Result<String> {
    let text = std::fs::read(path)
        .and_then(highwater_base::text::decode)
        .with_context(|| format!("pds.admin_password_file = {}", path.display()))?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

impl Accounts {
    /// Starts relay monitoring and blob expiry. Call this once the listeners are open.
    pub fn begin(&self) {
        let Some(open) = &self.open else { return };
        tokio::spawn(highwater_xrpc::upkeep(open.context.clone()));
        if !open.relays.check_on_boot && open.boot.relay_poke_pending {
            tracing::warn!(
                event = "relay_poke_pending",
                "relays may be out of sync with this server; run `highwater pds announce`"
            );
        }
        open.relays.watch(&open.context);
    }

    /// Starts the background scrub, at the same rate and interval as the node's.
    pub fn scrub(&self, config: &highwater_node::Config) {
        if let Some(open) = &self.open {
            scrub::spawn(
                open.context.clone(),
                config.scrub_bytes_per_second,
                Duration::from_millis(config.scrub_interval_ms),
            );
        }
    }

    /// The running PDS, if it opened.
    pub fn host(&self) -> Option<Host> {
        self.open.as_ref().map(|open| open.context.host.clone())
    }

    /// Disconnects the firehose subscribers. Writes continue.
    pub async fn part(&self) {
        let Some(open) = &self.open else { return };
        if tokio::time::timeout(CLOSING_WITHIN, open.context.close()).await.is_err() {
            tracing::warn!(event = "sockets_cut", "firehose subscribers were disconnected at shutdown");
        }
    }

    /// Shuts the PDS down, after requests have stopped.
    ///
    /// # Errors
    /// Its WAL did not close cleanly.
    pub async fn stop(self) -> Result<()> {
        let Some(open) = self.open else { return Ok(()) };
        let stopped = tokio::task::spawn_blocking(move || open.running.stop()).await?;
        stopped.map_err(anyhow::Error::msg).context("the PDS did not close cleanly")
    }
}
