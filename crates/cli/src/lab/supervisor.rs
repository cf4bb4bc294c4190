//! Runs the node processes of `highwater lab`, and carries out requests to start, stop, pause, wipe or disconnect them.

use super::arguments::Action;
use super::control::{State, States};
use super::layout::{Node, bind, loopback, reserve};
use super::link::LinkLimits;
use super::proxy::Network;
use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use socket2::Socket;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// How long `down` waits before it kills.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(45);

/// A node's process, killed when dropped.
struct Process {
    child: Child,
    paused: bool,
    pid_file: PathBuf,
}

impl Drop for Process {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait(), fs::remove_file(&self.pid_file)));
    }
}

pub struct Supervisor {
    dir: PathBuf,
    program: PathBuf,
    flags: Vec<String>,
    nodes: Vec<Node>,
    network: Network,
    processes: BTreeMap<u64, Process>,
    _reserved_ports: Vec<Socket>,
}

impl Supervisor {
    pub(super) fn new(dir: &Path, nodes: Vec<Node>, flags: Vec<String>, links: LinkLimits) -> Result<Self> {
        let (network, program) = (Network::new(links), std::env::current_exe()?);
        nodes.iter().try_for_each(|node| network.attach(*node))?;
        // A port that is in use is reported when its node starts.
        let _reserved_ports =
            nodes.iter().flat_map(|node| [node.http_port, node.peer_port]).filter_map(reserve).collect();
        Ok(Self { dir: dir.to_owned(), program, flags, nodes, network, processes: BTreeMap::new(), _reserved_ports })
    }

    /// Serves requests until `down`. The nodes die with the calling thread.
    pub fn serve(mut self, listener: &UnixListener) -> Result<()> {
        loop {
            let (mut socket, _) = listener.accept()?;
            socket.set_read_timeout(Some(Duration::from_secs(5)))?;
            let Ok(action) = serde_json::from_reader::<_, Option<Action>>(&socket) else { continue };
            self.reap();
            let done = action.map_or(Ok(()), |action| self.act(action));
            let response = done.map(|()| self.states()).map_err(|error| format!("{error:#}"));
            drop(socket.write_all(&serde_json::to_vec(&response)?));
            if matches!(action, Some(Action::Down)) {
                // Closed at exit, so that `lab down` returns when the ports and the lock are free.
                std::mem::forget(socket);
                return Ok(());
            }
        }
    }

    fn act(&mut self, action: Action) -> Result<()> {
        match action {
            Action::Start { node } => self.start(self.node(node)?)?,
            Action::Kill { node } => drop(self.processes.remove(&self.node(node)?.id)),
            Action::Wipe { node } => {
                let data = self.node(node)?.data(&self.dir);
                self.processes.remove(&node);
                if data.exists() {
                    fs::remove_dir_all(&data).with_context(|| format!("cannot delete {}", data.display()))?;
                }
            }
            Action::Stop { node } => self.signal(node, Signal::CONT).and_then(|()| self.signal(node, Signal::TERM))?,
            Action::Pause { node } => self.signal(node, Signal::STOP)?,
            Action::Resume { node } => self.signal(node, Signal::CONT)?,
            Action::Cut { node, to } => {
                let cut = (self.node(node)?.id, to.map(|to| self.node(to)).transpose()?.map(|to| to.id));
                ensure!(to != Some(node), "--to must name another node");
                self.network.cuts().insert(cut);
            }
            Action::Heal { node } => {
                let node = self.node(node)?.id;
                self.network.cuts().retain(|(cut, _)| *cut != node);
            }
            Action::Down => {
                let (began, running) = (Instant::now(), Vec::from_iter(self.processes.keys().copied()));
                running.into_iter().try_for_each(|node| self.act(Action::Stop { node }))?;
                while !self.processes.is_empty() && began.elapsed() < SHUTDOWN_TIMEOUT {
                    std::thread::sleep(Duration::from_millis(20));
                    self.reap();
                }
                self.processes.clear();
            }
        }
        Ok(())
    }

    fn node(&self, id: u64) -> Result<Node> {
        let found = self.nodes.iter().find(|node| node.id == id).copied();
        found.with_context(|| format!("there is no node {id}: this lab has nodes 1 to {}", self.nodes.len()))
    }

    fn signal(&mut self, id: u64, signal: Signal) -> Result<()> {
        let process = self.processes.get_mut(&self.node(id)?.id);
        let process = process.with_context(|| format!("node {id} is not running"))?;
        process.paused = signal == Signal::STOP;
        Ok(kill_process(Pid::from_child(&process.child), signal)?)
    }

    fn start(&mut self, node: Node) -> Result<()> {
        if let Some(process) = self.processes.get(&node.id) {
            ensure!(!process.paused, "node {} is paused. Use `highwater lab resume`", node.id);
            return Ok(());
        }
        // Another server on this port must not be mistaken for the node.
        bind(node.http_port)?;
        let (data, log) = (node.data(&self.dir), File::options().create(true).append(true).open(node.log(&self.dir))?);
        let mut command = Command::new(&self.program);
        command.args(["serve", "--listen", &loopback(node.http_port).to_string(), "--data"]).arg(&data);
        command.args(&self.flags).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        crate::platform::signal_on_parent_death(&mut command, Signal::KILL);
        let child = command.spawn().with_context(|| format!("cannot run {}", self.program.display()))?;
        let process = Process { child, paused: false, pid_file: data.with_extension("pid") };
        fs::write(&process.pid_file, format!("{}\n", process.child.id()))?;
        self.processes.insert(node.id, process);
        Ok(())
    }

    fn reap(&mut self) {
        self.processes.retain(|_, process| matches!(process.child.try_wait(), Ok(None)));
    }

    fn states(&self) -> States {
        let state = |node: &Node| match self.processes.get(&node.id) {
            Some(process) if process.paused => State::Paused,
            Some(_) if self.network.cuts().iter().any(|(cut, _)| *cut == node.id) => State::Cut,
            Some(_) => State::Running,
            None if node.data(&self.dir).join(highwater_node::data_dir::cluster_file::NAME).exists() => State::Stopped,
            None => State::Wiped,
        };
        self.nodes.iter().map(|node| (*node, state(node))).collect()
    }
}
