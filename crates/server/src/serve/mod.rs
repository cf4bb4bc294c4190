//! `highwater serve`: starts the server and shuts it down cleanly.

mod activation;
mod admin_key;
pub mod data;
pub mod databases;
mod descriptors;
mod exposure;
mod formation;
pub mod log;
pub mod offsite;
pub mod pds;
mod pds_backup;
mod supervisor;
mod waiting;

pub use exposure::PlannedListener;
pub use pds_backup::include_pds;

use crate::config::Settings;
use crate::exit::{self, Status};
use crate::stderr;
use anyhow::{Context as _, Result, bail};
use highwater_disk::{OsDisk, SystemClock, SystemRandom};
use highwater_http::outbound::Outbound;
use highwater_http::{ConnectionThreads, HttpOptions, Server, Tls};
use highwater_node::data_dir::rehearsal;
use highwater_node::{Config, Handle, Node};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;

/// Runs the server until a signal or a failure ends it.
pub fn run(settings: &Settings) -> Result<()> {
    log::start(settings).map_err(exit::usage_error)?;
    let runtime = tokio::runtime::Runtime::new().context("cannot start the runtime")?;
    let served = runtime.block_on(serve(settings));
    // Abandon tasks that still block, such as a certificate read on a hung mount.
    runtime.shutdown_timeout(BACKGROUND_SHUTDOWN_TIMEOUT);
    served
}

/// The settings of a command line.
pub fn settings(file: Option<&Path>, flags: &BTreeMap<String, String>) -> Result<Settings> {
    let file = file.map(Settings::load_file).transpose().map_err(exit::usage_error)?;
    Settings::resolve(flags, |name| std::env::var(name).ok(), file.as_ref()).map_err(exit::usage_error)
}

/// The node's settings.
pub fn config(settings: &Settings) -> Result<Config> {
    // An empty node with a list of peers joins only that cluster.
    if let Some(id) = settings.cluster_id().filter(|_| !settings.has_peers() || !data::is_empty(&settings.data())) {
        data::check_cluster(&settings.data(), id)?;
    }
    let mut config = Config::new(settings.data());
    settings.memory()?.limit(&mut config);
    config.groups = settings.groups()?;
    config.wal_bytes_max = settings.log_bytes_max()?;
    config.scrub_bytes_per_second = settings.scrub_bytes_per_second()?;
    config.hot_metadata_bytes = settings.hot_metadata_bytes()?;
    config.compaction_bytes_per_second = settings.compaction_bytes_per_second()?;
    config.cold = settings.cold()?;
    config.boot_id = highwater_disk::system::boot_id_text(&OsDisk::new());
    Ok(config)
}

/// The listeners, validated as far as possible before the data directory is opened.
pub async fn plan(settings: &Settings) -> Result<Vec<PlannedListener>> {
    let pds_is_public = settings.pds().map_err(exit::usage_error)?.is_some_and(|pds| pds.is_public());
    let mut planned = Vec::new();
    for listener in settings.listeners().map_err(exit::usage_error)? {
        let listener = PlannedListener::new(listener, pds_is_public).await.map_err(exit::usage_error)?;
        if let Some(other) = planned.iter().find(|other: &&PlannedListener| other.collides(&listener)) {
            let (one, two) = (&other.settings.name, &listener.settings.name);
            return Err(exit::with(
                Status::Wrong,
                format!("{one} and {two} use the same port and address; change one"),
            ));
        }
        planned.push(listener);
    }
    if pds_is_public && !planned.iter().any(|listener| listener.settings.services.xrpc) {
        return Err(exit::with(
            Status::Wrong,
            "pds.zone or pds.public_url is set, but no listener has the service xrpc. Add xrpc to a listener's \
             services, or set pds.enabled = false",
        ));
    }
    Ok(planned)
}

/// The first local, unproxied PDS listener. If `pds.zone` is not set, its port is part of the accounts' names.
pub fn local(planned: &[PlannedListener]) -> Option<std::net::SocketAddr> {
    let mut local = planned.iter().filter(|listener| listener.settings.services.xrpc && listener.is_direct());
    local.next().map(|listener| listener.address)
}

async fn serve(settings: &Settings) -> Result<()> {
    // A certificate renewal must not kill a server that is starting.
    let hang_up = signal(SignalKind::hangup())?;
    let early_exit = exit_on_signal_as_init()?;
    let started = start(settings).await?;
    // Until here SIGTERM and SIGINT end the process at once, so that a long recovery can be interrupted.
    let (terminate, interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let signals = Signals { terminate, interrupt, hang_up };
    drop(early_exit);
    announce_ready(&started.listeners, &settings.data(), &started.node.handle(), settings.log_is_json()?)?;
    serve_until_stopped(started, signals).await
}

/// The parts of a server that is ready for requests.
struct Started {
    node: Node,
    accounts: Option<pds::PdsService>,
    offsite: Option<highwater_node::offsite::Service>,
    listeners: Vec<highwater_http::Listener>,
    certificates: Vec<Tls>,
    options: HttpOptions,
    webhooks: Outbound,
}

/// Checks the settings, binds the listeners, and opens the data directory and its services.
async fn start(settings: &Settings) -> Result<Started> {
    let is_rehearsal = enter_rehearsal(settings);
    let mut config = config(settings).map_err(exit::usage_error)?;
    config.spool_preload_bytes_max = Some(SPOOL_PRELOAD_BYTES_MAX);
    let options = descriptors::fit_to_file_limit(http_options(settings)?, &mut config);
    let webhooks = Outbound::new(settings.webhook_allow().map_err(exit::usage_error)?);
    let planned = plan(settings).await?;
    let cluster = if is_rehearsal { None } else { settings.cluster().map_err(exit::usage_error)? };
    let admin_key = settings.admin_key().map_err(exit::usage_error)?;
    let pds_settings = settings.pds().map_err(exit::usage_error)?;
    if let Some(pds) = &pds_settings {
        // Check this before keys, or the operator would create a key and only then see this error.
        pds.check_files().map_err(exit::usage_error)?;
    }
    let data = config.data.clone();
    if cluster.is_none() && admin_key.is_none() && data::is_empty(&data) {
        // An empty directory has no keys. Do not initialize it for a server that will not start.
        planned.iter().try_for_each(|listener| listener.check_keys(false)).map_err(exit::usage_error)?;
    }
    let refused = |keys| planned.iter().find_map(|listener| listener.check_keys(keys).err()).map(exit::usage_error);
    let (refused_without_keys, certificates) = (refused(false), certificates(&planned));
    let local = local(&planned);
    let listeners = bind(planned).await?;
    let mut declared = None;
    if let Some(cluster) = &cluster {
        let formation = formation::Formation {
            cluster,
            cluster_id: settings.cluster_id(),
            config: &config,
            has_pds: pds_settings.is_some_and(|pds| pds.zone_at(local).is_some()),
            check_creation: &|| {
                check_new_cluster(settings, &config, refused_without_keys.is_some() && admin_key.is_none())
            },
        };
        let mut waiting = waiting::Waiting::start(&listeners, options.clone())?;
        declared = Some((tokio::task::block_in_place(|| formation.prepare(&mut waiting))?, waiting));
    }
    let offsite = if is_rehearsal { None } else { offsite::Offsite::check(settings)? };
    let peers = cluster.map(|cluster| cluster.peers).unwrap_or_default();
    let node = open_declared(config.clone(), &data, peers).await?;
    let handle = node.handle();
    if let Some(key) = admin_key {
        create_admin_key(&handle, key).await?;
    }
    if let Some(warning) = data::permissions_warning(&data) {
        tracing::warn!(event = "data_exposed", "{warning}");
    }
    if let Err(refused) = admit(&handle, refused_without_keys, offsite.as_ref()).await {
        stop(node).await?;
        return Err(refused);
    }
    // Open the PDS before the first request, so that its startup events are durable when relays connect.
    let mut accounts = pds::open(settings, &config, local, &handle).await?;
    let host = accounts.as_ref().map(pds::PdsService::host);
    include_pds(&handle, &data, move || host.as_ref().and_then(|host| host()));
    if let Some((declared, waiting)) = declared {
        // A new cluster also waits for the replicas of the PDS.
        if let Some(accounts) = &mut accounts {
            accounts.begin();
        }
        formation::complete(&handle, &data, declared, waiting).await?;
    }
    let offsite = offsite.map(|offsite| offsite.start(&handle)).transpose()?;
    Ok(Started { node, accounts, offsite, listeners, certificates, options, webhooks })
}

fn enter_rehearsal(settings: &Settings) -> bool {
    // Opening the directory reports an error here.
    let is_rehearsal = rehearsal::enter(&OsDisk::new(), &settings.data()).unwrap_or(false);
    if is_rehearsal {
        tracing::warn!(
            event = "rehearsal",
            "this server is a rehearsal: it calls nothing outside, and ignores offsite and peers"
        );
    }
    is_rehearsal
}

fn http_options(settings: &Settings) -> Result<HttpOptions> {
    let mut options =
        HttpOptions { requests_logged: settings.log_requests().map_err(exit::usage_error)?, ..HttpOptions::default() };
    options.answer_bytes_held_max = settings.memory()?.scale(options.answer_bytes_held_max);
    Ok(options)
}

async fn bind(planned: Vec<PlannedListener>) -> Result<Vec<highwater_http::Listener>> {
    let mut inherited = activation::inherited_sockets(&planned)?;
    let mut listeners = Vec::new();
    for listener in planned {
        if let Some(proxy_warning) = listener.settings.proxy_warning() {
            tracing::warn!(event = "proxies_wide", "{proxy_warning}");
        }
        let socket = inherited.remove(&listener.address);
        listeners.push(listener.bind(socket).await?);
    }
    Ok(listeners)
}

async fn create_admin_key(handle: &Handle, key: highwater_control::Credential) -> Result<()> {
    let created = tokio::spawn(admin_key::create_if_first(handle.clone(), key));
    // A member's majority may come later.
    if !handle.is_member()
        && let Ok(created) = tokio::time::timeout(KEYS_TIMEOUT, created).await
    {
        created??;
    }
    Ok(())
}

/// Makes the checks that need the open data directory.
async fn admit(
    handle: &Handle,
    refused_without_keys: Option<anyhow::Error>,
    offsite: Option<&offsite::Offsite>,
) -> Result<()> {
    // A member learns its keys from a majority, which may come later. Until then it rejects requests.
    if let Some(refused) = refused_without_keys
        && !handle.is_member()
        && !keys_configured(handle).await
    {
        return Err(refused);
    }
    offsite.map_or(Ok(()), |offsite| offsite.claim(handle))
}

async fn serve_until_stopped(started: Started, signals: Signals) -> Result<()> {
    let Started { node, mut accounts, offsite, listeners, certificates, options, webhooks } = started;
    let handle = node.handle();
    let (stop_now, stopped) = tokio::sync::oneshot::channel::<()>();
    let connection_threads = ConnectionThreads::start().context("cannot start the connection threads")?;
    let mut server = Server::new(handle.clone(), options).over(connection_threads).with_webhooks(webhooks);
    server = server.with_databases(std::sync::Arc::new(databases::Sqlite));
    if let Some(accounts) = &accounts {
        server = server.beside(accounts.mounted.clone());
    }
    let shutdown = Box::pin(async {
        // Either end of the channel going away means the same: stop.
        let _ended = stopped.await;
    });
    let server = tokio::spawn(server.serve_boxed(listeners, shutdown));
    tokio::spawn(handle.clone().run_moves());
    tokio::spawn(handle.clone().count_queue_bytes());
    if let Some(accounts) = &mut accounts {
        accounts.begin();
    }
    let failure = wait_for_shutdown(signals, &handle, &certificates).await;
    supervisor::stopping();
    tracing::info!(
        event = "stopping",
        failure = failure.as_deref(),
        "shutting down: ending live reads and finishing writes"
    );
    let _receiver_gone = stop_now.send(());
    if let Some(accounts) = &accounts {
        accounts.disconnect_subscribers().await;
    }
    server.await??;
    if let Some(offsite) = offsite {
        tokio::task::spawn_blocking(move || offsite.stop()).await?;
    }
    let parted = match accounts {
        Some(accounts) => accounts.stop().await,
        None => Ok(()),
    };
    stop(node).await?;
    parted?;
    if let Some(failure) = failure {
        bail!("stopped because {failure}; restart to recover from the WAL");
    }
    tracing::info!(event = "stopped", "stopped cleanly");
    Ok(())
}

/// Rejects the creation of a cluster that would have no key to use it with, or whose data is in the off-site backup.
fn check_new_cluster(settings: &Settings, config: &Config, lacks_key: bool) -> Result<()> {
    if lacks_key {
        let message = "the new cluster would be public, but there are no API keys. Run `highwater key generate > FILE`, \
                       and set admin_key_file on every node";
        return Err(exit::with(Status::Wrong, message));
    }
    highwater_node::offload::check_unclaimed(config)?;
    offsite::Offsite::check(settings).map(drop)
}

/// Opens or creates a data directory.
pub async fn open(config: Config, data: &Path) -> Result<Node> {
    open_declared(config, data, BTreeSet::new()).await
}

async fn open_declared(config: Config, data: &Path, peers: BTreeSet<String>) -> Result<Node> {
    let disk = Arc::new(OsDisk::private_in(data));
    let open = move || Node::open_declared(config, peers, disk, Arc::new(SystemClock::new()), Box::new(SystemRandom));
    tokio::task::spawn_blocking(open).await?.map_err(|error| data::open_error(data, error))
}

/// Closes a data directory.
pub async fn stop(node: Node) -> Result<()> {
    tokio::task::spawn_blocking(move || node.shutdown()).await?.context("the WAL did not close cleanly")
}

/// Whether any keys exist. While the control group is unavailable, all requests are rejected, so that nothing is open
/// by mistake.
async fn keys_configured(handle: &Handle) -> bool {
    let mut view = handle.control_view();
    let known = tokio::time::timeout(KEYS_TIMEOUT, view.wait_for(Option::is_some)).await;
    match known {
        Ok(Ok(view)) => view.as_ref().is_none_or(|view| view.is_keyed()),
        Ok(Err(_)) | Err(_) => {
            tracing::error!(
                event = "keys_unknown",
                "the control group (keys and accounts) is unavailable; all requests are rejected until it recovers"
            );
            true
        }
    }
}

/// How long background tasks may run after the server has stopped.
const BACKGROUND_SHUTDOWN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// Bytes of spool indexes that load before the server serves: about 35,000 messages that each have their own group.
const SPOOL_PRELOAD_BYTES_MAX: u64 = 2 << 20;

/// How long to wait for the control group's keys.
const KEYS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// Says that the server is ready: to the log, to the terminal, and to the service manager.
fn announce_ready(listeners: &[highwater_http::Listener], data: &Path, handle: &Handle, json: bool) -> Result<()> {
    let (mut urls, mut console) = (Vec::new(), None);
    for listener in listeners {
        let scheme = if listener.tls.is_some() { "https" } else { "http" };
        urls.push(format!("{scheme}://{}", listener.socket.local_addr()?));
        if listener.front.services.admin && console.is_none() {
            console = urls.last().map(|url| format!("{url}/console"));
        }
    }
    let urls = urls.join(", ");
    let cluster = &handle.identity().cluster_id;
    tracing::info!(event = "ready", urls, console, data = %data.display(), cluster, version = env!("CARGO_PKG_VERSION"), "serving");
    if !json {
        stderr::write_line(format!("highwater: serving {urls} from {} (ready: /readyz)\n", data.display()).as_bytes());
        if let Some(console) = console {
            stderr::write_line(format!("highwater: console at {console}\n").as_bytes());
        }
    }
    supervisor::ready_once_loaded(handle, format!("serving {urls}"));
    Ok(())
}

/// Every certificate that is served.
fn certificates(planned: &[PlannedListener]) -> Vec<Tls> {
    planned.iter().filter_map(|listener| listener.tls.clone()).collect()
}

/// Makes SIGTERM and SIGINT end process 1 of a container, until the result is dropped. The kernel discards the signals
/// for which that process has no handler.
fn exit_on_signal_as_init() -> Result<JoinSet<()>> {
    let mut tasks = JoinSet::new();
    if std::process::id() == 1 {
        for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
            let mut signal = signal(kind)?;
            tasks.spawn(async move {
                signal.recv().await;
                std::process::exit(128 + kind.as_raw_value());
            });
        }
    }
    Ok(tasks)
}

/// Signal listeners. They are registered before the server reports that it is ready, so that no such signal kills it.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hang_up: Signal,
}

/// Waits for a signal to stop, or returns why the WAL failed. SIGHUP reloads the certificates.
async fn wait_for_shutdown(signals: Signals, handle: &Handle, certificates: &[Tls]) -> Option<String> {
    let Signals { mut terminate, mut interrupt, mut hang_up } = signals;
    let watch = supervisor::watch(handle.clone());
    tokio::pin!(watch);
    loop {
        tokio::select! {
            _ = terminate.recv() => return None,
            _ = interrupt.recv() => return None,
            failure = handle.failed() => return Some(failure),
            () = &mut watch => {}
            _ = hang_up.recv() => {
                for tls in certificates {
                    let (tls, now) = (tls.clone(), handle.wall());
                    // Do not wait: the read may block on a slow disk, and other signals must still be handled.
                    drop(tokio::task::spawn_blocking(move || tls.log_reload(&tls.reload_now(now))));
                }
            }
        }
    }
}
