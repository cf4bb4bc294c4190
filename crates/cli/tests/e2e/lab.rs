//! Tests of `highwater lab`, which runs a local cluster and injects faults, and the `Lab` fixture that wraps it for
//! other tests.

use crate::fixture::{ProcessOutput, folder, highwater, highwater_with, program, text, wait_for};
use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A healthy cluster with four groups, on free ports. Dropping it kills the nodes.
pub struct Lab {
    pub dir: PathBuf,
    /// The URL of each node, node 1 first.
    pub urls: Vec<String>,
    /// The key that commands send, once a test has created one.
    pub key: Option<String>,
    process: Child,
}

impl Lab {
    /// Three nodes in `folder/lab`.
    pub fn start(folder: &Path) -> Self {
        Self::with(folder, &[], &[])
    }

    /// With further flags for `lab up` and for `serve`.
    pub fn with(folder: &Path, up: &[&str], serve: &[&str]) -> Self {
        Self::of(Path::new(env!("CARGO_BIN_EXE_highwater")), folder, up, serve)
    }

    /// Runs the lab with another executable. Each node starts from the file that is at that path then.
    pub fn of(executable: &Path, folder: &Path, up: &[&str], serve: &[&str]) -> Self {
        Self::launch(program(executable), folder, up, serve)
    }

    /// Three nodes whose clocks and disks [`crate::shim::Injected`] can break.
    pub fn with_shim(folder: &Path) -> Self {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.env("LD_PRELOAD", crate::shim::build(folder));
        // A long run writes more records than an account may in an hour.
        Self::launch(command, folder, &[], &["--pds-rate-limits", "false"])
    }

    fn launch(mut command: Command, folder: &Path, up: &[&str], serve: &[&str]) -> Self {
        let dir = folder.join("lab");
        command.args(["lab", "up", "--port", "0", "--dir", text(&dir)]).args(up).arg("--").args(serve);
        let log = std::fs::File::create(dir.with_extension("log")).expect("a log file");
        let process = command.env("HIGHWATER_GROUPS", "4").stdout(Stdio::piped()).stderr(log).spawn().expect("it runs");
        let (mut lab, mut line) = (Self { dir, urls: Vec::new(), key: None, process }, String::new());
        BufReader::new(lab.process.stdout.as_mut().expect("piped")).read_line(&mut line).expect("readable");
        let urls = line.trim().strip_prefix("lab is ready: ").expect("the lab starts");
        lab.urls = urls.split(',').map(str::to_owned).collect();
        lab
    }

    pub fn url(&self, node: u64) -> &str {
        &self.urls[node as usize - 1]
    }

    pub fn stream(&self, node: u64, path: &str) -> String {
        format!("{}/v1/stream/{path}", self.url(node))
    }

    pub fn data(&self, node: u64) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }

    /// Runs `highwater` with a node's URL and the key in its environment.
    pub fn run(&self, node: u64, arguments: &[&str]) -> ProcessOutput {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.env("HIGHWATER_URL", self.url(node)).envs(self.key.iter().map(|key| ("HIGHWATER_TOKEN", key)));
        ProcessOutput::of(command.args(arguments), b"")
    }

    /// Runs `lab kill`, `lab cut` or the like.
    #[track_caller]
    pub fn act(&self, action: &str, node: u64) {
        self.run(node, &["lab", action, &node.to_string(), "--dir", text(&self.dir)]).ok();
    }

    /// `lab status --json`.
    pub fn status(&self) -> Value {
        self.run(1, &["lab", "status", "--json", "--dir", text(&self.dir)]).json()
    }

    /// Waits until every node sees a healthy cluster.
    #[track_caller]
    pub fn healthy(&self) {
        for node in 1..=self.urls.len() as u64 {
            self.run(node, &["cluster", "status", "--wait", "40"]).ok();
        }
    }

    /// The node that leads a stream.
    pub fn leader(&self, path: &str) -> u64 {
        wait_for("a leader", || {
            let status = self.status();
            let groups = status["groups"].as_array().filter(|groups| !groups.is_empty())?;
            groups[highwater_node::api::route::group_of(path, groups.len() as u32).0 as usize]["leader"].as_u64()
        })
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        drop((self.process.kill(), self.process.wait()));
        if std::thread::panicking() {
            for path in (1..=self.urls.len() as u64).map(|node| self.data(node)).chain([self.dir.clone()]) {
                let log = std::fs::read_to_string(path.with_extension("log")).unwrap_or_default();
                eprintln!("--- {}\n{log}", path.display());
            }
        }
    }
}

#[test]
#[first_tier(MinorityLossIsSafe)]
fn a_lab_keeps_acknowledged_writes_through_every_fault_and_resumes() {
    let folder = folder();
    let (lab, mut written) = (Lab::start(folder.path()), String::new());
    let dir = text(&lab.dir);
    highwater(["lab", "up", "--dir", dir]).fails(5, &["already running"]);
    highwater(["lab", "kill", "4", "--dir", dir]).fails(1, &["nodes 1 to 3"]);
    highwater(["stream", "create", &lab.stream(2, "a/s")]).ok();
    for (fault, state, repair) in [
        ("kill", "stopped", "start"),
        ("pause", "paused", "resume"),
        ("cut", "cut", "heal"),
        ("stop", "stopped", "start"),
        ("wipe", "wiped", "start"),
    ] {
        let leader = lab.leader("a/s");
        lab.act(fault, leader);
        let expected = json!({ "id": leader, "url": lab.url(leader), "state": state, "ready": false });
        wait_for("the node not to be ready", || (lab.status()["nodes"][leader as usize - 1] == expected).then_some(()));
        if fault == "cut" {
            let ready = ureq::get(format!("{}/readyz", lab.url(leader))).call();
            assert!(matches!(ready, Err(ureq::Error::StatusCode(503))), "{ready:?}");
        }
        let successor = wait_for("a new leader", || Some(lab.leader("a/s")).filter(|new| *new != leader));
        highwater_with(["stream", "append", &lab.stream(successor, "a/s")], fault.as_bytes()).ok();
        written += fault;
        lab.act(repair, leader);
        lab.healthy();
    }
    highwater(["lab", "down", "--dir", dir]).ok();
    highwater(["lab", "status", "--dir", dir]).fails(3, &["no lab is running"]);
    highwater(["lab", "up", "--nodes", "5", "--dir", dir]).fails(2, &["has --nodes 3"]);

    let resumed = Lab::start(folder.path());
    for node in 1..=3 {
        assert_eq!(highwater(["stream", "read", &lab.stream(node, "a/s")]).ok(), written);
    }
    resumed.act("pause", 1);
    drop(resumed);
    for node in 1..=3 {
        let lock = std::fs::File::open(lab.data(node).join("lock")).expect("the lock file");
        wait_for("the node to die with its lab", || lock.try_lock().ok());
    }
}
