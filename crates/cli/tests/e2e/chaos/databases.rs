//! Chaos workload and checker for a replicated SQLite database that keeps changing owners.
//!
//! The owner is the machine that may write to the database's stream. Each successor first follows the stream as a
//! standby. Its first write then takes over and fences (locks out) the previous owner. Two of every three machines have
//! a wrong clock. Forks, slow restores and retention run between the takeovers. A replica follows throughout, and
//! reads with each owner's position token.

use super::clients::{Clients, below};
use crate::content::stock;
use crate::fixture::{ProcessOutput, program, text, wait_for};
use crate::readers::{clock_shim, slow_restore};
use crate::session::{PYTHON, Session, uri};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const COMMITS_PER_OWNER: usize = 20;
const STREAM: &str = "chaos/db";
/// Five days in seconds. The point-in-time window is one day.
const CLOCK_ERRORS: [&str; 3] = ["0", "432000", "-432000"];
/// Exit status of a command that can be repeated, because the cluster is unavailable for now.
const UNAVAILABLE: i32 = 5;
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(120);
const FORK_ROW: usize = 1 << 40;

/// One step of the recorded history, which is in time order. Owners are numbered in the order in which they took over.
#[derive(Debug)]
pub enum Event {
    Committed {
        owner: usize,
        row: usize,
    },
    Synced {
        owner: usize,
    },
    Fenced {
        owner: usize,
    },
    /// The rows of a standby that has caught up, or of a restore.
    Restored {
        rows: Vec<usize>,
    },
    /// The rows of the replica after a wait, for the owner's token or without one.
    Read {
        rows: Vec<usize>,
    },
    /// The rows that a fork restores after `FORK_ROW` was synced to it.
    Forked {
        rows: Vec<usize>,
    },
    /// The oldest commit that can be restored after an owner applied retention.
    Retained {
        commit: u64,
    },
}

/// A directory with a database file and a clock.
struct Machine {
    folder: TempDir,
    file: PathBuf,
    shim: PathBuf,
    clock_error: &'static str,
    nodes: String,
    base: String,
}

impl Machine {
    fn new(clients: &Clients, parent: &Path, number: usize) -> Self {
        let folder = tempfile::tempdir_in(parent).expect("a directory");
        let (file, shim) = (folder.path().join("app.db"), clock_shim(folder.path()));
        let (nodes, base) = (clients.urls.join(","), clients.urls[number % 3].clone());
        Self { folder, file, shim, clock_error: CLOCK_ERRORS[number % 3], nodes, base }
    }

    fn url(&self, stream: &str) -> String {
        format!("{}/v1/stream/{stream}", self.base)
    }

    fn environment(&self) -> [(&str, &str); 3] {
        [("LD_PRELOAD", text(&self.shim)), ("SHIFT_SECONDS", self.clock_error), ("HIGHWATER_NODES", &self.nodes)]
    }

    fn run(&self, arguments: &[&str]) -> ProcessOutput {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.args(arguments).envs(self.environment());
        wait_for(&arguments.join(" "), || {
            Some(ProcessOutput::of(&mut command, b"")).filter(|ran| ran.status != UNAVAILABLE)
        })
    }

    /// Binds, restores or catches up the file, and opens it.
    fn start(&self, stream: &str, role: &str) -> Session {
        self.run(&["db", "exec", "--role", role, &self.url(stream), text(&self.file), "--", "true"]).ok();
        let mut session = Session::start(PYTHON, "sqlite3", &self.environment());
        session.open("main", &uri(&self.file)).expect("it opens");
        session.all(&["PRAGMA busy_timeout = 60000"]);
        session
    }
}

struct Replica {
    session: Session,
    machine: Machine,
}

impl Replica {
    fn open(machine: Machine) -> Self {
        Self { session: machine.start(STREAM, "replica"), machine }
    }

    fn read_after(&mut self, owner: &mut Owner) -> Event {
        let position = owner.session.value(&format!("SELECT highwater_position('{}')", text(&owner.machine.file)));
        let token = if below(4) == 0 { "" } else { position.as_str().expect("a token") };
        self.session.value(&format!("SELECT highwater_wait('{}', '{token}', 120000)", text(&self.machine.file)));
        Event::Read { rows: rows_in(&mut self.session) }
    }
}

fn rows_in(session: &mut Session) -> Vec<usize> {
    let rows = session.run("SELECT n FROM t").expect("the table is readable");
    rows.iter().map(|row| row[0].as_u64().expect("a number") as usize).collect()
}

pub struct Owner {
    number: usize,
    session: Session,
    machine: Machine,
}

impl Owner {
    fn open(machine: Machine, number: usize) -> Self {
        Self { number, session: machine.start(STREAM, "single"), machine }
    }

    fn rows(&mut self) -> Vec<usize> {
        assert_eq!(self.session.value("PRAGMA integrity_check"), "ok");
        rows_in(&mut self.session)
    }

    fn last_commit(&mut self) -> u64 {
        self.session.status(&self.machine.file)["commits"]["acknowledged"].as_u64().expect("a commit number")
    }

    /// Returns `false` if the database has stopped, as it does when it is fenced.
    ///
    /// A standby's first write is rolled back while the cluster is unavailable, and must be repeated. Otherwise the
    /// machine would stay a standby, whose `synced()` succeeds without fencing the owner.
    fn insert(&mut self, row: usize) -> bool {
        let deadline = Instant::now() + TAKEOVER_TIMEOUT;
        loop {
            let Err(failed) = self.session.run(&format!("INSERT INTO t VALUES ({row})")) else { return true };
            if !failed.name.starts_with("SQLITE_BUSY") {
                return false;
            }
            assert!(Instant::now() < deadline, "owner {}: {failed:?}", self.number);
            println!("         owner {} repeats its write after {}", self.number, failed.name);
        }
    }

    fn sync(&mut self, commit: bool, history: &mut Vec<Event>) {
        let (owner, row) = (self.number, history.len());
        let committed = commit && self.insert(row);
        if committed {
            history.push(Event::Committed { owner, row });
        }
        history.push(match self.session.run(&synced(&self.machine.file)) {
            Ok(_) if commit && !committed => panic!("owner {owner} cannot write although it is not fenced"),
            Ok(_) => Event::Synced { owner },
            Err(failed) if failed.message.contains("fenced") => Event::Fenced { owner },
            Err(failed) => panic!("owner {owner}: {failed:?}"),
        });
    }

    fn apply_retention(&self) -> Event {
        self.machine.run(&["db", "snapshot", text(&self.machine.file)]).ok();
        let history = self.machine.run(&["db", "history", "--json", &self.machine.url(STREAM)]).json();
        Event::Retained { commit: history["oldest"]["commit"].as_u64().expect("a commit number") }
    }

    /// Restores the database, and replaces its snapshot repeatedly during the download.
    fn restore_slowly(&mut self) -> Event {
        let Self { session, machine, .. } = self;
        let copy = machine.folder.path().join(format!("slow-{}.db", self.number));
        let port = machine.base.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
        let mut replace_snapshot = || {
            session.all(&["UPDATE padding SET b = randomblob(100000) WHERE rowid = 1", &synced(&machine.file)]);
            machine.run(&["db", "snapshot", text(&machine.file)]).ok();
        };
        replace_snapshot();
        let mut restore = || slow_restore(port, STREAM, &copy, &mut replace_snapshot);
        wait_for("a slow restore", || Some(restore()).filter(|ran| ran.status != UNAVAILABLE)).ok();
        Event::Restored { rows: rows_of(&copy) }
    }

    fn fork(&self, clients: &Clients, folder: &Path) -> Event {
        let (machine, name) = (Machine::new(clients, folder, 0), format!("chaos/fork-{}", self.number));
        machine.run(&["stream", "fork", &machine.url(STREAM), &machine.url(&name)]).ok();
        let mut fork = Self { number: self.number, session: machine.start(&name, "single"), machine };
        assert!(fork.insert(FORK_ROW), "{name} cannot be written");
        let Self { mut session, machine, .. } = fork;
        session.all(&[&synced(&machine.file)]);
        session.kill();
        let copy = machine.folder.path().join("copy.db");
        machine.run(&["db", "restore", "--detached", &machine.url(&name), text(&copy)]).ok();
        Event::Forked { rows: rows_of(&copy) }
    }
}

fn synced(file: &Path) -> String {
    format!("SELECT highwater_synced('{}', 120000)", text(file))
}

fn rows_of(file: &Path) -> Vec<usize> {
    assert_eq!(stock(file, "PRAGMA integrity_check"), "ok\n");
    stock(file, "SELECT n FROM t").lines().map(|row| row.parse().expect("a number")).collect()
}

pub fn create(clients: &Clients, folder: &Path) -> Owner {
    let mut owner = Owner::open(Machine::new(clients, folder, 0), 0);
    owner.session.all(&["CREATE TABLE t (n INTEGER)", "CREATE TABLE padding (b)"]);
    // The snapshot must take several requests to download.
    owner.session.all(&["INSERT INTO padding VALUES (randomblob(100000))"; 45]);
    owner
}

pub fn run(clients: &Clients, folder: &Path, mut owner: Owner) -> Vec<Event> {
    let (mut history, mut previous) = (Vec::new(), None);
    owner.sync(true, &mut history);
    let mut replica = Replica::open(Machine::new(clients, folder, 1));
    loop {
        for _ in (0..COMMITS_PER_OWNER).take_while(|_| clients.proceed()) {
            owner.sync(true, &mut history);
            history.push(replica.read_after(&mut owner));
        }
        let (last, number) = (!clients.proceed(), owner.number + 1);
        // Every second handover returns to the previous machine, whose file is behind and may have an unsent commit.
        let machine = previous.take().filter(|_| number % 2 == 1);
        let mut successor = Owner::open(machine.unwrap_or_else(|| Machine::new(clients, folder, number)), number);
        owner.sync(true, &mut history);
        wait_for("the standby", || (successor.last_commit() == owner.last_commit()).then_some(()));
        history.push(Event::Restored { rows: successor.rows() });
        successor.sync(true, &mut history);
        // Without a commit, the owner learns that it is fenced only from a confirmed read.
        owner.sync(below(2) == 0, &mut history);
        let Owner { session, machine, .. } = std::mem::replace(&mut owner, successor);
        session.finish();
        previous = Some(machine);
        history.push(replica.read_after(&mut owner));
        history.push(owner.apply_retention());
        if last || number % 8 == 2 {
            history.extend([owner.fork(clients, folder), owner.restore_slowly()]);
        }
        if last {
            return history;
        }
    }
}

pub fn summary(history: &[Event]) -> String {
    let synced = history.iter().filter(|event| matches!(event, Event::Synced { .. })).count();
    let fenced = history.iter().filter(|event| matches!(event, Event::Fenced { .. })).count();
    let restores = history.iter().filter(|event| matches!(event, Event::Restored { .. })).count();
    let forks = history.iter().filter(|event| matches!(event, Event::Forked { .. })).count();
    let reads = history.iter().filter(|event| matches!(event, Event::Read { .. })).count();
    format!(
        "databases: {synced} synced commits, {reads} replica reads, {fenced} fenced owners, {restores} restores, {forks} forks"
    )
}

/// Returns the violations in a history. Owners sync every commit before a restore begins, so the restored database must
/// hold exactly the synced rows.
pub fn check(history: &[Event]) -> Vec<String> {
    let (mut violations, mut current, mut pending, mut synced) = (Vec::new(), 0, Vec::new(), BTreeSet::new());
    for (index, event) in history.iter().enumerate() {
        match *event {
            Event::Committed { owner, row } => pending.push((owner, row)),
            Event::Synced { owner } if owner < current => {
                violations.push(format!("synced while fenced: {:?}", &history[index.saturating_sub(3)..=index]));
            }
            Event::Synced { owner } => {
                current = owner;
                synced.extend(pending.extract_if(.., |(by, _)| *by == owner).map(|(_, row)| row));
            }
            Event::Fenced { owner } if owner >= current => {
                violations.push(format!("fenced without a newer owner: {event:?}"))
            }
            Event::Restored { ref rows } if !rows.iter().eq(&synced) => {
                let differing = &synced ^ &rows.iter().copied().collect();
                violations.push(format!(
                    "wrong restore: {} rows of {}, {differing:?} differ",
                    rows.len(),
                    synced.len()
                ));
            }
            Event::Read { ref rows } if !rows.iter().eq(&synced) => {
                violations.push(format!("wrong read on the replica: {} rows of {}", rows.len(), synced.len()));
            }
            Event::Forked { ref rows } if !rows.iter().eq(synced.iter().chain([&FORK_ROW])) => {
                violations.push(format!("wrong fork: {} rows of {}", rows.len(), synced.len() + 1));
            }
            Event::Retained { commit: commit @ 2.. } => violations.push(format!("history deleted before {commit}")),
            Event::Fenced { .. }
            | Event::Read { .. }
            | Event::Restored { .. }
            | Event::Forked { .. }
            | Event::Retained { .. } => {}
        }
    }
    violations
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_checker_rejects_bad_histories() {
    let after_takeover = |last| {
        let commit = |owner, row| Event::Committed { owner, row };
        let synced = |owner| Event::Synced { owner };
        check(&[commit(0, 1), synced(0), commit(1, 2), synced(1), commit(0, 3), last]).concat()
    };
    assert_eq!(after_takeover(Event::Fenced { owner: 0 }) + &after_takeover(Event::Restored { rows: vec![1, 2] }), "");
    assert!(after_takeover(Event::Synced { owner: 0 }).starts_with("synced while fenced"));
    assert!(after_takeover(Event::Fenced { owner: 1 }).starts_with("fenced without a newer owner"));
    assert_eq!(after_takeover(Event::Forked { rows: vec![1, 2, FORK_ROW] }), "");
    assert!(after_takeover(Event::Forked { rows: vec![1, 2] }).starts_with("wrong fork"));
    assert!(after_takeover(Event::Retained { commit: 2 }).starts_with("history deleted"));
    assert_eq!(after_takeover(Event::Read { rows: vec![1, 2] }), "");
    for rows in [vec![1], vec![1, 2, 2], vec![1, 2, 3]] {
        assert!(after_takeover(Event::Read { rows: rows.clone() }).starts_with("wrong read"));
        assert!(after_takeover(Event::Restored { rows }).starts_with("wrong restore"));
    }
}
