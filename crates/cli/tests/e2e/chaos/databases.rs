//! A database that keeps changing owners: each successor is restored from the stream and fences its predecessor.

use super::clients::{Clients, below};
use crate::bed::{highwater, text, wait_for};
use crate::session::Session;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const COMMITS_PER_OWNER: usize = 20;

/// In the order in which they happened. Owners are numbered in the order in which they took over.
#[derive(Debug)]
pub enum Event {
    Committed { owner: usize, row: usize },
    Synced { owner: usize },
    Fenced { owner: usize },
    Restored { rows: Vec<usize> },
}

pub struct Owner {
    number: usize,
    file: PathBuf,
    session: Session,
    _folder: tempfile::TempDir,
}

impl Owner {
    /// Binds the first owner's file, and restores that of any other.
    fn open(clients: &Clients, parent: &Path, number: usize) -> Self {
        let folder = tempfile::tempdir_in(parent).expect("a directory");
        let (file, url) = (folder.path().join("app.db"), format!("{}/v1/stream/chaos/db", clients.urls[number % 3]));
        let [verb, first, second] =
            if number == 0 { ["bind", text(&file), &url] } else { ["restore", &url, text(&file)] };
        let run = || highwater(["db", verb, first, second, "--nodes", &clients.urls.join(",")]);
        // Status 5 means that the cluster is unavailable for now.
        wait_for(verb, || Some(run()).filter(|ran| ran.status != 5)).ok();
        Self { number, session: Session::on(&file), file, _folder: folder }
    }

    fn rows(&mut self) -> Vec<usize> {
        assert_eq!(self.session.value("PRAGMA integrity_check"), "ok");
        let rows = self.session.run("SELECT n FROM t").expect("the table is readable");
        rows.iter().map(|row| row[0].as_u64().expect("a number") as usize).collect()
    }

    fn sync(&mut self, commit: bool, history: &mut Vec<Event>) {
        let (owner, row) = (self.number, history.len());
        if commit && self.session.run(&format!("INSERT INTO t VALUES ({row})")).is_ok() {
            history.push(Event::Committed { owner, row });
        }
        history.push(match self.session.run(&format!("SELECT highwater_synced('{}', 120000)", text(&self.file))) {
            Ok(_) => Event::Synced { owner },
            Err(failed) if failed.message.contains("fenced") => Event::Fenced { owner },
            Err(failed) => panic!("owner {owner}: {failed:?}"),
        });
    }
}

pub fn create(clients: &Clients, folder: &Path) -> Owner {
    let mut owner = Owner::open(clients, folder, 0);
    owner.session.all(&["CREATE TABLE t (n INTEGER)"]);
    owner
}

pub fn run(clients: &Clients, folder: &Path, mut owner: Owner) -> Vec<Event> {
    let mut history = Vec::new();
    owner.sync(true, &mut history);
    loop {
        (0..COMMITS_PER_OWNER).take_while(|_| clients.proceed()).for_each(|_| owner.sync(true, &mut history));
        let last = !clients.proceed();
        let mut successor = Owner::open(clients, folder, owner.number + 1);
        history.push(Event::Restored { rows: successor.rows() });
        successor.sync(true, &mut history);
        // Without a commit, only a confirmed read tells the owner that it is fenced.
        owner.sync(below(2) == 0, &mut history);
        owner = successor;
        if last {
            return history;
        }
    }
}

pub fn summary(history: &[Event]) -> String {
    let synced = history.iter().filter(|event| matches!(event, Event::Synced { .. })).count();
    let fenced = history.iter().filter(|event| matches!(event, Event::Fenced { .. })).count();
    let restores = history.iter().filter(|event| matches!(event, Event::Restored { .. })).count();
    format!("databases: {synced} synced commits, {fenced} fenced owners, {restores} restores")
}

/// Owners sync every commit before a restore begins, so it must hold exactly the synced rows.
pub fn check(history: &[Event]) -> Vec<String> {
    let (mut violations, mut current, mut pending, mut synced) = (Vec::new(), 0, Vec::new(), BTreeSet::new());
    for event in history {
        match *event {
            Event::Committed { owner, row } => pending.push((owner, row)),
            Event::Synced { owner } if owner < current => violations.push(format!("synced while fenced: {event:?}")),
            Event::Synced { owner } => {
                current = owner;
                synced.extend(pending.extract_if(.., |(by, _)| *by == owner).map(|(_, row)| row));
            }
            Event::Fenced { owner } if owner >= current => violations.push(format!("fenced by nobody: {event:?}")),
            Event::Restored { ref rows } if !rows.iter().eq(&synced) => {
                let differing = &synced ^ &rows.iter().copied().collect();
                violations.push(format!(
                    "wrong restore: {} rows of {}, {differing:?} differ",
                    rows.len(),
                    synced.len()
                ));
            }
            Event::Fenced { .. } | Event::Restored { .. } => {}
        }
    }
    violations
}

#[test]
fn the_checker_rejects_bad_histories() {
    let after_takeover = |last| {
        let commit = |owner, row| Event::Committed { owner, row };
        let synced = |owner| Event::Synced { owner };
        check(&[commit(0, 1), synced(0), commit(1, 2), synced(1), commit(0, 3), last]).concat()
    };
    assert_eq!(after_takeover(Event::Fenced { owner: 0 }) + &after_takeover(Event::Restored { rows: vec![1, 2] }), "");
    assert!(after_takeover(Event::Synced { owner: 0 }).starts_with("synced while fenced"));
    assert!(after_takeover(Event::Fenced { owner: 1 }).starts_with("fenced by nobody"));
    for rows in [vec![1], vec![1, 2, 2], vec![1, 2, 3]] {
        assert!(after_takeover(Event::Restored { rows }).starts_with("wrong restore"));
    }
}
