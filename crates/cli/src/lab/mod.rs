//! `highwater lab`: a cluster of real processes on loopback, with fault injection.
//!
//! `up` runs the supervisor, which owns the node processes. Commands send it requests and do their own waiting, so that
//! one slow command blocks no other.

pub mod arguments;
mod control;
mod layout;
mod link;
mod proxy;
mod status;
mod supervisor;

use crate::cluster;
use crate::cluster::arguments::NewNode;
use crate::exit::{self, Status};
use anyhow::{Context as _, Result, bail, ensure};
use arguments::{Action, LabArguments, LabCommand, Up};
use control::State;
use highwater_node::handle::cluster::ClusterStatus;
use layout::Node;
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};
use supervisor::Supervisor;
use tokio::signal::unix::{SignalKind, signal};

/// The longest wait for a node or for the cluster.
const TIMEOUT: Duration = Duration::from_secs(120);

pub fn run(LabArguments { command, dir }: LabArguments) -> Result<()> {
    match command {
        LabCommand::Up(arguments) => up(&dir, arguments),
        LabCommand::Status { json } => status::print(&control::send(&dir, None)?, json),
        LabCommand::Act(Action::Start { node }) => start(&dir, node),
        LabCommand::Act(action @ Action::Stop { node }) => {
            control::send(&dir, Some(action))?;
            wait("the node to stop", || Ok(has_exited(&dir, node)?.then_some(())))
        }
        LabCommand::Act(action) => control::send(&dir, Some(action)).map(drop),
    }
}

fn up(dir: &Path, arguments: Up) -> Result<()> {
    let lock = fs::create_dir_all(dir).and_then(|()| File::open(dir));
    let lock = lock.with_context(|| format!("cannot create {}", dir.display()))?;
    lock.try_lock().map_err(|_| exit::with(Status::Later, format!("a lab is already running in {}", dir.display())))?;
    let nodes = layout::load_or_create(dir, &arguments).map_err(exit::usage_error)?;
    let supervisor = Supervisor::new(dir, nodes, arguments.flags, arguments.links)?;
    let listener = control::listen(dir).context("cannot create the control socket")?;
    stop_on_signal(dir)?;
    let (dir, (failed, failure)) = (dir.to_owned(), std::sync::mpsc::channel());
    std::thread::spawn(move || {
        if let Err(error) = form_cluster(&dir) {
            drop((failed.send(error), control::send(&dir, Some(Action::Down))));
        }
    });
    supervisor.serve(&listener)?;
    failure.try_recv().map_or(Ok(()), Err)
}

fn stop_on_signal(dir: &Path) -> Result<()> {
    let (dir, runtime) = (dir.to_owned(), tokio::runtime::Builder::new_current_thread().enable_io().build()?);
    let listen = |kind| runtime.block_on(async { signal(kind) });
    let (mut terminate, mut interrupt) = (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
        });
        control::send(&dir, Some(Action::Down))
    });
    Ok(())
}

/// Starts all nodes. Each step is skipped if an earlier `up` did it.
fn form_cluster(dir: &Path) -> Result<()> {
    let states = control::send(dir, None)?;
    eprintln!("starting {} nodes in {}", states.len(), dir.display());
    let (first, _) = states.iter().min_by_key(|(_, state)| *state == State::Wiped).context("the lab has no nodes")?;
    let (present, absent): (Vec<_>, Vec<_>) =
        states.iter().partition(|(node, state)| node.id == first.id || *state != State::Wiped);
    present.iter().try_for_each(|(node, _)| launch(dir, node.id))?;
    if !first.data(dir).join(highwater_node::data_dir::member::NAME).exists() {
        ensure!(first.id == 1, "node {} is no longer a member of this lab. Use `highwater serve` for it", first.id);
        cluster::init(&status::server(first)?, &first.addresses(), None)?;
    }
    absent.iter().try_for_each(|(node, _)| start(dir, node.id))?;
    // Once a fault is injected, the cluster may never settle. That must not end the lab.
    if let Err(error) = states.iter().try_for_each(|(node, _)| wait_until_stable(node)) {
        eprintln!("cannot confirm that the cluster is healthy: {error:#}");
    }
    println!("lab is ready: {}", Vec::from_iter(states.iter().map(|(node, _)| node.url())).join(","));
    eprintln!("Console: {}/console", first.url());
    eprintln!("Try `highwater lab status --dir {}`. Ctrl-C stops the lab and keeps its data.", dir.display());
    Ok(())
}

fn wait_until_stable(node: &Node) -> Result<()> {
    wait(&format!("node {} to be ready", node.id), || Ok(status::readiness(node).filter(|ready| *ready)))?;
    let pending = |status: &ClusterStatus| {
        let moving = status.groups.iter().any(|group| group.leader.as_ref() != group.placement.first());
        highwater_http::problems::cluster::problem(status)
            .or_else(|| moving.then(|| "leaders are being balanced".to_owned()))
    };
    cluster::status::wait(&status::server(node)?, TIMEOUT, pending).map(drop)
}

/// Starts a node. One without data first joins the cluster, or replaces its former self.
fn start(dir: &Path, id: u64) -> Result<()> {
    let states = control::send(dir, None)?;
    if let Some((node, _)) = states.iter().find(|(node, state)| node.id == id && *state == State::Wiped) {
        let running = states.iter().find(|(_, state)| *state == State::Running);
        let server = status::server(&running.context("a wiped node needs a running majority. Start the others")?.0)?;
        let new = NewNode { data: node.data(dir), addresses: node.addresses(), zone: None };
        let pending = |status: &ClusterStatus| match status.control.leader {
            None => Some("a wiped node needs a running majority. See docs/operations/lost-majority.md".to_owned()),
            Some(_) => status.nodes.iter().any(|node| node.id == id && node.up).then(|| format!("node {id} seems up")),
        };
        wait("the cluster to admit the node", || {
            let known = cluster::status::wait(&server, Duration::from_secs(15), pending)?.nodes;
            match cluster::join(&server, &new, node.witness, known.iter().any(|node| node.id == id).then_some(id)) {
                Err(error) if exit::is(&error, Status::Later) => Ok(None),
                joined => joined.map(Some),
            }
        })?;
    }
    launch(dir, id)
}

/// Starts a node's process and waits until it responds. It becomes ready only with a majority.
fn launch(dir: &Path, id: u64) -> Result<()> {
    let states = control::send(dir, Some(Action::Start { node: id }))?;
    let (node, _) = states.iter().find(|(node, _)| node.id == id).context("no such node")?;
    wait(&format!("node {id} to start"), || {
        if has_exited(dir, id)? {
            let log = fs::read_to_string(node.log(dir)).unwrap_or_default();
            let error = log.lines().rfind(|line| line.starts_with("highwater:") || line.starts_with("error:"));
            bail!("node {id} exited. See {}\n{}", node.log(dir).display(), error.unwrap_or_default());
        }
        Ok(status::readiness(node).map(drop))
    })
}

fn has_exited(dir: &Path, id: u64) -> Result<bool> {
    let states = control::send(dir, None)?;
    Ok(states.iter().any(|(node, state)| node.id == id && matches!(state, State::Stopped | State::Wiped)))
}

fn wait<T>(what: &str, mut poll: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let began = Instant::now();
    while began.elapsed() < TIMEOUT {
        if let Some(found) = poll()? {
            return Ok(found);
        }
        std::thread::sleep(Duration::from_millis(30));
    }
    Err(exit::with(Status::Later, format!("timed out after {} s waiting for {what}", TIMEOUT.as_secs())))
}
