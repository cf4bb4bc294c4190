//! Runs the decisions against every short history of a database that capture has yielded.
//!
//! Contents are sets of commits. Reader locks are left out, since the exclusive lock ignores them.

use super::*;
use std::collections::BTreeSet;

const STEPS_MAX: u32 = 9;
/// The contents of another database.
const COPY: u32 = 1 << 31;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Open,
    Commit,
    Checkpoint,
    Truncate,
    Close,
    Kill,
    DeleteWal,
    DeleteShm,
    CopyOver,
    Poll,
}

use Step::*;

/// A fact that is withheld from the decisions, to show that they need it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fact {
    Checkpointed,
    OwnWal,
    InUse,
    Mark,
    Event(FileEvent),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Stopped,
    Compared,
    Continued,
    /// The mirror is taken to equal the database, and does not.
    Diverged,
    /// A comparison would undo confirmed commits, or miss those of an open connection.
    Lost,
    /// Capture stops a program that did nothing wrong.
    Harmed,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Wal {
    salt: u8,
    frames: u32,
}

impl Wal {
    fn salt(self) -> Option<[u8; 8]> {
        (self.frames != 0).then_some([self.salt; 8])
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Shm {
    position: Position,
    published: u32,
    is_behind: bool,
}

/// Of each pair of files, capture has opened the first. The second takes its name once that is deleted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    file: u32,
    wals: [Wal; 2],
    shms: [Shm; 2],
    named: (usize, usize),
    connection: Option<(usize, usize)>,
    commits: u8,
    is_meddled_with: bool,
    writes: Writes,
    continuity: Option<Continuity>,
    mirror: u32,
}

impl State {
    fn note(&mut self, event: FileEvent, hidden: Option<Fact>) {
        if hidden != Some(Fact::Event(event)) {
            self.writes.note(event);
        }
    }

    fn step(&mut self, step: Step, hidden: Option<Fact>) -> Option<End> {
        self.is_meddled_with |= matches!(step, DeleteWal | DeleteShm | CopyOver);
        self.act(step, hidden);
        if step == Poll { self.poll(hidden) } else { None }
    }

    fn act(&mut self, step: Step, hidden: Option<Fact>) {
        match (step, self.connection) {
            (Open, None) => {
                let salt = self.wals[self.named.0].salt();
                let position = Position { salt, commits: 0, is_marked: hidden == Some(Fact::Mark) };
                let published = self.wals[self.named.0].frames;
                self.shms[self.named.1] = Shm { position, published, is_behind: salt.is_some() };
                self.connection = Some(self.named);
            }
            (Commit, Some((wal, shm))) => {
                let (wal, shm) = (&mut self.wals[wal], &mut self.shms[shm]);
                self.commits += 1;
                if !shm.is_behind {
                    *wal = Wal { salt: self.commits, frames: 0 };
                }
                wal.frames |= 1 << self.commits;
                shm.published = wal.frames;
                shm.is_behind = true;
                shm.position.salt = wal.salt();
                shm.position.commits += 1;
            }
            (Checkpoint, Some((wal, shm))) if self.shms[shm].is_behind => {
                self.file |= self.wals[wal].frames;
                self.shms[shm].is_behind = false;
                self.note(FileEvent::DatabaseWritten, hidden);
            }
            (Truncate, Some((wal, shm))) => {
                self.act(Checkpoint, hidden);
                self.wals[wal] = Wal::default();
                self.shms[shm].position.salt = None;
                self.shms[shm].published = 0;
            }
            (Close, Some(_)) => {
                for part in [Checkpoint, DeleteShm, DeleteWal, Kill] {
                    self.act(part, hidden);
                }
            }
            (Kill, Some(_)) => {
                self.connection = None;
                self.note(FileEvent::DatabaseClosed, hidden);
            }
            (DeleteWal, _) => {
                self.named.0 = 1;
                self.wals[1] = Wal::default();
            }
            (DeleteShm, _) if self.named.1 == 0 => {
                self.named.1 = 1;
                self.note(FileEvent::IndexChanged, hidden);
            }
            (CopyOver, _) => {
                self.file = COPY;
                self.note(FileEvent::DatabaseWritten, hidden);
                self.note(FileEvent::DatabaseClosed, hidden);
            }
            _ => {}
        }
    }

    fn poll(&mut self, hidden: Option<Fact>) -> Option<End> {
        let (wal, Shm { position, published, is_behind }) = (self.wals[0], self.shms[0]);
        let is_in_place = self.named == (0, 0);
        let is_in_use = self.connection.is_some_and(|(_, shm)| shm == 0);
        let remains = Remains {
            is_checkpointed: !is_behind || hidden == Some(Fact::Checkpointed),
            is_own_wal: position.is_marked || position.salt == wal.salt() || hidden == Some(Fact::OwnWal),
            is_in_use: is_in_use && hidden != Some(Fact::InUse),
        };
        // The file's time shows a copy, as it does under the locks.
        let is_copy = self.file & COPY != 0;
        if (is_in_place && is_copy) || (!is_in_place && !remains.is_close()) {
            return Some(if self.is_meddled_with { End::Stopped } else { End::Harmed });
        }
        let visible = self.file | self.wals[self.named.0].frames;
        if !is_copy && (self.mirror & !visible != 0 || (is_in_use && !is_in_place)) {
            return Some(End::Lost);
        }
        let wal_has = |commits| published.count_ones() >= commits;
        self.continuity = self.continuity.and_then(|it| it.step(self.writes, position, self.writes, wal_has));
        // Frames that do not match their index are never logged.
        let Some(continuity) = self.continuity.as_mut().filter(|_| position.salt == wal.salt()) else {
            return Some(End::Compared);
        };
        self.mirror |= published;
        if is_in_place {
            continuity.explain_writes();
            return (self.mirror != visible).then_some(End::Diverged);
        }
        if self.named != (1, 1) || !continuity.is_file_known(self.writes) {
            return Some(End::Compared);
        }
        Some(if self.mirror == self.file { End::Continued } else { End::Diverged })
    }
}

fn yielded() -> State {
    let position = Position { is_marked: true, ..Position::default() };
    let shms = [Shm { position, ..Shm::default() }, Shm::default()];
    State {
        shms,
        connection: Some((0, 0)),
        continuity: Some(Continuity::at(Writes::default(), position)),
        ..State::default()
    }
}

fn explore(hidden: Option<Fact>) -> BTreeSet<End> {
    let mut ends = BTreeSet::new();
    let mut visited = BTreeSet::new();
    let mut states = vec![yielded()];
    for _ in 0..STEPS_MAX {
        for state in std::mem::take(&mut states) {
            for step in [Open, Commit, Checkpoint, Truncate, Close, Kill, DeleteWal, DeleteShm, CopyOver, Poll] {
                let mut next = state;
                let end = next.step(step, hidden);
                ends.extend(end);
                if end.is_none() && !visited.contains(&next) {
                    visited.insert(next);
                    states.push(next);
                }
            }
        }
    }
    println!("{} states without {hidden:?}", visited.len());
    ends
}

#[test]
fn no_history_loses_a_commit_or_stops_a_sound_program() {
    assert_eq!(explore(None), BTreeSet::from([End::Stopped, End::Compared, End::Continued]));
}

#[test]
fn each_fact_is_needed() {
    for (fact, fault) in [
        (Fact::Checkpointed, End::Lost),
        (Fact::OwnWal, End::Lost),
        (Fact::InUse, End::Lost),
        (Fact::Mark, End::Diverged),
        (Fact::Event(FileEvent::DatabaseWritten), End::Diverged),
        (Fact::Event(FileEvent::DatabaseClosed), End::Diverged),
    ] {
        assert!(explore(Some(fact)).contains(&fault), "{fact:?}");
    }
}

#[test]
fn ordinary_close_needs_no_comparison() {
    for steps in
        [&[Close, Poll][..], &[Commit, Commit, Close, Poll], &[Commit, Poll, Commit, Close, Open, Commit, Poll]]
    {
        let mut state = yielded();
        assert_eq!(steps.iter().find_map(|step| state.step(*step, None)), Some(End::Continued));
    }
}
