//! The flags of `protect` and `db exec --capture`.

use crate::db::times::{self, Window};
use anyhow::{Context as _, bail};
use highwater_protect::{Address, Config, IfEmpty, Route};
use highwater_sqlite::capture::Retention;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::time::Duration;

const DEPLOYMENT_BYTES_MAX: usize = 128;
const GATE_WAIT_MAX: Duration = Duration::from_hours(24);

/// Makes the flags of [`Arguments`] depend on `--capture`.
pub fn require_capture(argument: clap::Arg) -> clap::Arg {
    let is_captures = [
        "also",
        "gate",
        "metrics",
        "max_pending_bytes",
        "deployment",
        "must_exist",
        "start_empty",
        "leave_alone",
        "retention",
        "quiet",
    ]
    .contains(&argument.get_id().as_str());
    if is_captures { argument.requires("capture") } else { argument }
}

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Arguments {
    /// Capture a further database of the same program to its own stream; can be repeated
    #[arg(long, value_name = "URL=FILE", value_parser = crate::addresses::stream_and_file)]
    pub also: Vec<(String, PathBuf)>,
    /// Relay connections to the program, and hold each response until earlier commits are replicated. Each address is HOST:PORT, a port of 127.0.0.1, or unix:PATH; can be repeated
    #[arg(long, value_name = "LISTEN=TARGET", value_parser = route)]
    pub gate: Vec<Route>,
    /// Seconds without progress in replication after which the gate resets a connection that it holds
    #[arg(long, value_name = "SECONDS", default_value_t = 30, requires = "gate", value_parser = clap::value_parser!(u32).range(1..))]
    pub gate_timeout_s: u32,
    /// Once a response has waited this long, let responses pass until replication has caught up. Their commits are lost if the machine is
    #[arg(long, value_name = "DURATION", requires = "gate", value_parser = max_wait)]
    gate_max_wait: Option<Duration>,
    /// Connections that each gate relays at a time; further ones wait [default: 1,000 to 50,000, by the hard limit on open files]
    #[arg(long, value_name = "N", requires = "gate", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub gate_connections: Option<u32>,
    /// Serve /metrics and /healthz at this address, or at a port of 127.0.0.1
    #[arg(long, value_name = "HOST:PORT", value_parser = listen_address)]
    pub metrics: Option<SocketAddr>,
    /// Bytes of unsent commits at which capture pauses; what the program commits meanwhile becomes one commit
    #[arg(long, value_name = "BYTES", default_value_t = 64 << 20, value_parser = clap::value_parser!(u64).range(1..))]
    pub max_pending_bytes: u64,
    /// Let the program overwrite the databases that match, by name or path, at any time, and do not checkpoint them after it ends; can be repeated
    #[arg(long, value_name = "GLOB")]
    leave_alone: Vec<String>,
    /// How far back every database can be restored, such as 90m (minutes), 30d or "forever" [default: its stream's window, and for a new one 1d, or the longer window of its directory's files]
    #[arg(long, value_name = "DURATION", value_parser = times::window)]
    retention: Option<Window>,
    /// Mark the URL with this name. A start with another name, or with none, is then refused
    #[arg(long, value_name = "NAME", value_parser = deployment_name)]
    deployment: Option<String>,
    /// Refuse to start if there is no database, here or at the URL
    #[arg(long)]
    must_exist: bool,
    /// Start without a database even if the URL holds a Litestream replica or an unfinished transfer
    #[arg(long, conflicts_with = "must_exist")]
    start_empty: bool,
    /// Print only problems, an empty start, and patterns that match nothing
    #[arg(long)]
    pub quiet: bool,
}

impl Arguments {
    pub fn apply_quiet(&self) {
        if self.quiet {
            highwater_protect::log_only_problems();
        }
    }

    pub(super) fn configure(&self, config: &mut Config) {
        config.also.clone_from(&self.also);
        config.gate.routes.clone_from(&self.gate);
        config.gate.timeout = Duration::from_secs(self.gate_timeout_s.into());
        config.gate.max_wait = self.gate_max_wait;
        config.gate.connections = self.gate_connections;
        config.left_alone.clone_from(&self.leave_alone);
        config.retention = self.retention.map(|window| Retention(window.0));
        config.metrics = self.metrics;
        config.options.max_pending_bytes = self.max_pending_bytes;
        config.deployment.clone_from(&self.deployment);
        if self.must_exist {
            config.if_empty = IfEmpty::Refuse;
        } else if self.start_empty {
            config.if_empty = IfEmpty::Start;
        }
    }
}

/// A variable that is not set, or that ends with a line break, must not give another name.
pub fn deployment_name(text: &str) -> anyhow::Result<String> {
    let name = text.trim();
    let is_plain = !name.starts_with('-') && !name.contains(char::is_control);
    if !is_plain || !(1..=DEPLOYMENT_BYTES_MAX).contains(&name.len()) {
        bail!("expected a name such as production: 1 to {DEPLOYMENT_BYTES_MAX} bytes on one line, with no - in front");
    }
    Ok(name.to_owned())
}

fn route(text: &str) -> anyhow::Result<Route> {
    let (listen, target) = text.split_once('=').context("expected LISTEN=TARGET, such as 0.0.0.0:8080=3000")?;
    let target = gate_address(target, address)?;
    let listen = gate_address(listen, listen_address)?;
    match (&listen, &target) {
        (Address::Tcp(listen), Address::Tcp(target)) if is_same_port(*listen, target) => {
            bail!("the gate needs another port than the program")
        }
        (Address::Unix(listen), Address::Unix(target))
            if std::path::absolute(listen)? == std::path::absolute(target)? =>
        {
            bail!("the gate needs another socket than the program")
        }
        _ => Ok(Route { listen, target }),
    }
}

fn gate_address<T>(text: &str, tcp: fn(&str) -> anyhow::Result<T>) -> anyhow::Result<Address<T>> {
    // With a port, `unix` is a host's name.
    let Some(path) = text.strip_prefix("unix:").filter(|rest| rest.parse::<u16>().is_err()) else {
        return tcp(text).map(Address::Tcp);
    };
    if path.is_empty() || std::os::unix::net::SocketAddr::from_pathname(path).is_err() {
        bail!("unix: needs a path of at most about 100 bytes, such as unix:/run/app/gate.sock");
    }
    Ok(Address::Unix(path.into()))
}

fn is_same_port(listen: SocketAddr, target: &str) -> bool {
    let is_gate = |to: SocketAddr| {
        let is_local = to.ip().is_loopback() || to.ip().is_unspecified();
        to == listen || (to.port() == listen.port() && listen.ip().is_unspecified() && is_local)
    };
    target.to_socket_addrs().is_ok_and(|mut found| found.any(is_gate))
}

fn max_wait(text: &str) -> anyhow::Result<Duration> {
    let wait =
        humantime::parse_duration(text.trim()).ok().filter(|wait| wait.as_millis() > 0 && *wait <= GATE_WAIT_MAX);
    wait.context("expected a duration from 1ms to 24h, such as 5s")
}

fn listen_address(text: &str) -> anyhow::Result<SocketAddr> {
    let resolved = address(text)?.to_socket_addrs().ok().and_then(|mut found| found.next());
    resolved.with_context(|| format!("cannot resolve {text}"))
}

fn address(text: &str) -> anyhow::Result<String> {
    let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
    match port.parse::<u16>() {
        Ok(_) if host.is_empty() => Ok(format!("127.0.0.1:{port}")),
        Ok(_) if !host.contains('/') => Ok(text.to_owned()),
        _ => bail!("`{text}` is neither HOST:PORT nor a port"),
    }
}
