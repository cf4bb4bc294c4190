//! Runs the scripts in `transcripts/` against the in-memory PDS and compares the output. Each line is a command, and
//! lines starting with `>` are its output. Set `HIGHWATER_WRITE_TRANSCRIPTS=1` to regenerate the output.
//!
//! Commits are called c1, c2, ... and trees d1, d2, ... in the order in which they first appear.

use crate::server::{Directory, Server, follower};
use highwater_consumer::Follower;
use highwater_consumer::follower::Output;
use highwater_consumer::frame::{Frame, Position};
use highwater_pds::boot;
use highwater_pds::boot::Warning;
use highwater_pds::cursor::Start;
use highwater_pds::lifecycle::{Announce, Change};
use highwater_pds::restore::Marker;
use highwater_repo::{Cid, Commit, Tid, car};
use std::path::Path;

/// Short names for revisions and trees.
#[derive(Default)]
struct Aliases {
    revs: Vec<Tid>,
    trees: Vec<Cid>,
}

fn alias_of<T: PartialEq>(all: &mut Vec<T>, letter: char, value: T) -> String {
    let index = all.iter().position(|known| *known == value).unwrap_or_else(|| {
        all.push(value);
        all.len() - 1
    });
    format!("{letter}{}", index + 1)
}

struct Transcript {
    server: Server,
    backup: Option<Directory>,
    follower: Follower,
    aliases: Aliases,
    /// The last sequence number printed.
    printed_seq: u64,
}

fn name(did: &highwater_repo::syntax::Did) -> String {
    did.as_str().trim_start_matches("did:web:").trim_end_matches(".pds.test").to_owned()
}

fn position(position: Position) -> &'static str {
    position.status().map_or("active", highwater_consumer::frame::Status::as_str)
}

impl Transcript {
    fn new() -> Self {
        let aliases = Aliases::default();
        Self { server: Server::new(), backup: None, follower: follower(), aliases, printed_seq: 0 }
    }

    fn rev(&mut self, rev: Tid) -> String {
        alias_of(&mut self.aliases.revs, 'c', rev)
    }

    fn tree(&mut self, tree: Cid) -> String {
        alias_of(&mut self.aliases.trees, 'd', tree)
    }

    fn frame(&mut self, frame: Frame) -> String {
        match frame {
            Frame::Commit(frame) => {
                let data = Commit::decode(block(&frame.blocks)).expect("a commit").data;
                let since = frame.since.map_or("none".to_owned(), |rev| self.rev(rev));
                let previous = frame.previous_data.map_or("none".to_owned(), |data| self.tree(data));
                let (data, rev) = (self.tree(data), self.rev(frame.rev));
                format!(
                    "{} #commit {} {rev} of {data}, since {since}, prevData {previous}",
                    frame.sequence,
                    name(&frame.did)
                )
            }
            Frame::Sync(frame) => {
                let data = Commit::decode(block(&frame.blocks)).expect("a commit").data;
                let (data, rev) = (self.tree(data), self.rev(frame.rev));
                format!("{} #sync {} {rev} of {data}", frame.sequence, name(&frame.did))
            }
            Frame::Identity(frame) => format!("{} #identity {}", frame.sequence, name(&frame.did)),
            Frame::Account(frame) => {
                format!("{} #account {} {}", frame.sequence, name(&frame.did), position(frame.position))
            }
            other => other.kind().to_owned(),
        }
    }

    /// Frames that were sent since the last command.
    fn sent(&mut self, out: &mut Vec<String>) {
        let new: Vec<_> =
            self.server.directory.events.iter().filter(|sent| sent.seq > self.printed_seq).cloned().collect();
        for sent in new {
            self.printed_seq = sent.seq;
            let line = self.frame(Frame::decode(sent.frame).expect("a frame"));
            out.push(line);
        }
    }

    fn run(&mut self, line: &str) -> Vec<String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (before, mut out) = (self.server.directory.log.len(), Vec::new());
        match words[..] {
            ["create", name, how] => {
                let announce = match how {
                    "on-activation" => Some(Announce::OnActivation),
                    "on-first-write" => Some(Announce::OnFirstWrite),
                    _ => None,
                };
                self.server.create(name, announce);
            }
            ["write", name, key, number] => {
                let done = self.server.write(name, key, number.parse().expect("a number"));
                if let Err(refused) = done {
                    out.push(format!("refused: {refused}"));
                }
            }
            ["full"] => self.server.full = true,
            ["free"] => self.server.full = false,
            ["boot"] => self.boot(None, &mut out),
            ["boot", "crash-after", records] => self.boot(Some(records.parse().expect("a number")), &mut out),
            ["checkpoint"] => self.server.checkpoint(),
            ["forget", "announced"] => self.forget_announced(),
            ["backup"] => self.backup = Some(self.server.directory.clone()),
            ["rollback"] => self.server.directory = self.backup.clone().expect("a backup exists"),
            ["mark"] => self.server.directory.marker = Some(Marker::default()),
            ["mark", "min_rev", name, seconds] => {
                let rev = self.server.account(name).head.expect("exists").rev;
                let rev_min = Some(Tid::new(rev.micros() + seconds.parse::<u64>().expect("seconds") * 1_000_000, 0));
                self.server.directory.marker = Some(Marker { rev_min, ..Marker::default() });
            }
            ["clock", seconds] => {
                let by: i64 = seconds.parse().expect("seconds");
                self.server.now.0 = self.server.now.0.saturating_add_signed(by * 1_000_000);
            }
            ["resync"] => self.resync(),
            ["status", name] => out.push(self.status(name)),
            ["cursor", text] => out.push(self.cursor(text)),
            ["follow"] => self.follow(&mut out),
            [what, name] => {
                let change = match what {
                    "activate" => Change::Activate(Announce::OnActivation),
                    "lock" => Change::Lock,
                    "lift" => Change::Lift,
                    "takedown" => Change::TakeDown,
                    "restore" => Change::Restore,
                    "deactivate" => Change::Deactivate,
                    "reactivate" => Change::Reactivate,
                    "erase" => Change::Erase,
                    "decommission" => Change::Decommission,
                    _ => panic!("unknown command: {line}"),
                };
                let done = self.server.change(name, change);
                if let Err(refused) = done {
                    out.push(format!("refused: {refused}"));
                }
            }
            _ => panic!("unknown command: {line}"),
        }
        self.sent(&mut out);
        let quiet =
            matches!(words[0], "full" | "free" | "checkpoint" | "forget" | "backup" | "rollback" | "mark" | "clock");
        if out.is_empty() && !quiet {
            let stored = self.server.directory.log.len() > before;
            out.push(if stored { "stored, nothing sent" } else { "nothing" }.to_owned());
        }
        out
    }

    fn boot(&mut self, crash_after: Option<usize>, out: &mut Vec<String>) {
        self.server.crash_after = crash_after;
        match self.server.boot() {
            Ok(warnings) => out.extend(warnings.iter().map(|warning| match warning {
                Warning::ClockBehind(seconds) => format!("warning: the clock is {seconds} s behind"),
                other => format!("warning: {other:?}"),
            })),
            Err(stopped) => {
                self.sent(out);
                out.push(format!("stopped: {stopped:?}"));
            }
        }
        self.server.crash_after = None;
        self.sent(out);
        match self.server.directory.marker {
            Some(_) => out.push("the marker is still there".to_owned()),
            None if self.server.state.poke_pending => out.push("relays have to be asked to crawl".to_owned()),
            None => {}
        }
    }

    /// Simulates rows written without an announced status.
    fn forget_announced(&mut self) {
        for account in self.server.state.accounts.values_mut() {
            account.announced = None;
        }
        self.server.checkpoint();
    }

    fn resync(&mut self) {
        let live: Vec<_> = boot::live(&self.server.state).cloned().collect();
        for account in live {
            let block = self.server.directory.blocks[&account.head.expect("exists").commit].clone();
            let draft = boot::resync(&account, &block, self.server.now).expect("it is live");
            self.server.append(&draft).expect("no crash is scheduled");
        }
    }

    fn status(&mut self, name: &str) -> String {
        let account = self.server.account(name).clone();
        let Some(position) = account.position() else { return "RepoNotFound".to_owned() };
        match (position, account.head) {
            (highwater_pds::Position::Active, Some(head)) => format!("active {}", self.rev(head.rev)),
            (highwater_pds::Position::Active, None) => "active".to_owned(),
            (highwater_pds::Position::Inactive(status), _) => status.as_str().to_owned(),
        }
    }

    fn cursor(&mut self, text: &str) -> String {
        let Ok(cursor) = highwater_pds::cursor::parse(text) else { return "400 InvalidRequest".to_owned() };
        let (start, frames) = self.server.subscribe(Some(cursor));
        match start {
            Start::Live => "live".to_owned(),
            Start::Future { ceiling } => format!("FutureCursor, above {ceiling}"),
            Start::Behind { seq, outdated } => {
                let info = if outdated { "OutdatedCursor, then " } else { "" };
                format!("{info}{} frames after {seq}, then live", frames.len())
            }
        }
    }

    fn follow(&mut self, out: &mut Vec<String>) {
        for found in self.server.follow(&mut self.follower) {
            out.extend(match found {
                Output::Outdated => Some("received OutdatedCursor".to_owned()),
                Output::Desynchronized { did, cause, .. } => Some(format!("{} desynchronized: {cause:?}", name(&did))),
                Output::Resynchronized { did, rev } => {
                    let rev = self.rev(rev);
                    Some(format!("{} fetched at {rev}", name(&did)))
                }
                Output::Advanced { did, rev, .. } => {
                    let rev = self.rev(rev);
                    Some(format!("{} advanced to {rev}", name(&did)))
                }
                _ => None,
            });
        }
        let held: Vec<_> = self
            .follower
            .accounts()
            .map(|(did, account)| {
                let status = account.position().map_or("unheard of", position);
                (name(did), status, account.head().map(|head| head.rev), account.records().map(|records| records.len()))
            })
            .collect();
        for (name, status, rev, records) in held {
            let rev = rev.map_or("none".to_owned(), |rev| self.rev(rev));
            let records = records.map_or("no records".to_owned(), |records| format!("{records} records"));
            out.push(format!("{name} is {status} at {rev} with {records}"));
        }
        // The follower's view must match the announced status.
        for account in self.server.state.accounts.values() {
            let seen = self.follower.account(&account.did).and_then(|held| held.position().map(position));
            let announced = account.announced.map(|position| match position {
                highwater_pds::Position::Active => "active",
                highwater_pds::Position::Inactive(status) => status.as_str(),
            });
            assert_eq!(seen, announced, "{}: the follower should see the announced state", account.did);
        }
    }
}

/// The first block of a CAR file, which is the commit.
fn block(archive: &bytes::Bytes) -> bytes::Bytes {
    let mut reader = car::Reader::new();
    reader.push(archive);
    reader.block().expect("intact").expect("a block").1
}

fn check(name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/pds/transcripts").join(name).with_extension("txt");
    let script = std::fs::read_to_string(&path).expect("the transcript is there");
    let (mut transcript, mut found) = (Transcript::new(), String::new());
    for line in script.lines().filter(|line| !line.starts_with('>')) {
        found.push_str(line);
        found.push('\n');
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        // Give each command its own timestamp.
        transcript.server.now.0 += 1_000;
        for output in transcript.run(line) {
            found.push_str(&format!("> {output}\n"));
        }
    }
    if std::env::var_os("HIGHWATER_WRITE_TRANSCRIPTS").is_some() {
        std::fs::write(&path, &found).expect("written");
    }
    assert_eq!(found, script, "{name}");
}

#[test]
fn account_lifecycle() {
    check("accounts");
}

#[test]
fn change_on_full_wal_applies_and_is_announced_later() {
    check("full_wal");
}

#[test]
fn announcement_on_first_write() {
    check("first_write");
}

#[test]
fn startup_announces_only_changes() {
    check("boot");
}

#[test]
fn restore_supersedes_the_lost_run() {
    check("restore");
}

#[test]
fn interrupted_restore_resumes() {
    check("restore_resumed");
}

#[test]
fn cursor_start_positions() {
    check("cursors");
}
