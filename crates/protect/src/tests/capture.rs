//! One simulated capture: copies a file's rows into a log, which the real replicator sends to the bucket.

use super::disk::Disk;
use crate::error::Error;
use highwater_base::random::SplitMix;
use highwater_base::{Digest, Offset, Random as _};
use highwater_bucket::Standalone;
use highwater_client::backend::Transport;
use highwater_client::{Client, From, Options, Read, Stream, StreamUrl};
use highwater_objects::memory::MemoryStore;
use highwater_sqlite::batch::{CONTENT_TYPE, HEADER_BYTES, Header, Kind, encode_claim};
use highwater_sqlite::capture::Condition;
use highwater_sqlite::capture::hold::Progress;
use highwater_sqlite::engine::LogPosition;
use highwater_sqlite::replicator::machine::{Action, Environment, Event, LogView, Machine, Request, Start};
use highwater_sqlite::replicator::{Performer, batch_bytes};
use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

const ROW_BYTES: u64 = 8;

/// Its requests go to the store, so the client and its URL are never used.
fn open(store: &Arc<MemoryStore>, file: &Path, seed: u64) -> Stream {
    static CLIENT: LazyLock<Arc<Client>> =
        LazyLock::new(|| Arc::new(Client::new(Options::default()).expect("a client")));
    let bucket = Standalone::new(store.clone(), file.to_string_lossy().trim_start_matches('/'), seed);
    let url = StreamUrl::parse("http://127.0.0.1:1/v1/stream/unused").expect("a URL");
    Stream::new(CLIENT.clone(), url).with_backend(bucket.backend(), Transport::bucket(Duration::ZERO))
}

/// The rows that a new machine would read from the file's stream. The store must have no faults meanwhile.
pub(super) fn restore(store: &Arc<MemoryStore>, file: &Path) -> Vec<u64> {
    let read = Read { from: From::Start, bytes_max: None, leader: true, incarnation: None, wait_ms: None };
    let body = open(store, file, 0).read(&read).1.done().map(|response| response.body).unwrap_or_default();
    let mut rest = &body[..];
    let mut rows = Vec::new();
    while let Some(header) = rest.first_chunk() {
        let header = Header::decode(header).expect("a batch");
        let (batch, later) = rest.split_at(header.batch_bytes());
        if header.kind != Kind::Claim {
            assert_eq!(header.lsn, rows.len() as u64 + 1, "commits follow each other");
            rows.extend(batch[HEADER_BYTES..].as_chunks().0.iter().map(|row| u64::from_le_bytes(*row)));
        }
        rest = later;
    }
    rows
}

/// Each row is one record.
#[derive(Default)]
struct Log(Vec<u64>);

impl Log {
    fn bytes_from(&self, position: LogPosition) -> impl Iterator<Item = u8> {
        self.0.iter().flat_map(|row| row.to_le_bytes()).skip(position.0 as usize)
    }
}

impl LogView for Log {
    fn confirmed_end(&self) -> LogPosition {
        LogPosition(self.0.len() as u64 * ROW_BYTES)
    }

    fn record_start(&self, position: LogPosition) -> Option<LogPosition> {
        Some(LogPosition(position.0 / ROW_BYTES * ROW_BYTES))
    }

    fn lsn_below(&self, position: LogPosition) -> Option<u64> {
        Some(position.0 / ROW_BYTES)
    }

    fn holds(&self, position: LogPosition, bytes: &[u8]) -> io::Result<bool> {
        Ok(self.bytes_from(position).take(bytes.len()).eq(bytes.iter().copied()))
    }
}

pub(super) struct Capture {
    pub file: PathBuf,
    /// `None` if the file was gone at the start.
    pub inode: Option<usize>,
    pub is_asleep: bool,
    /// It logs no further row, and sends those that it has.
    pub has_left: bool,
    pub stop: Option<Error>,
    /// Its stream takes nothing more from it.
    pub is_fenced: bool,
    log: Log,
    stream: Stream,
    /// `None` until the stream has been created.
    replicator: Option<(Machine, Performer)>,
    actions: VecDeque<Action>,
    random: SplitMix,
}

impl Capture {
    pub fn new(store: &Arc<MemoryStore>, disk: &Disk, file: &Path, seed: u64) -> Self {
        Self {
            file: file.to_owned(),
            inode: disk.files.get(file).copied(),
            is_asleep: false,
            has_left: false,
            stop: None,
            is_fenced: false,
            log: Log::default(),
            stream: open(store, file, seed),
            replicator: None,
            actions: VecDeque::new(),
            random: SplitMix::new(seed),
        }
    }

    /// `None` if the file is gone, or no longer continues the log.
    fn rows<'a>(&self, disk: &'a Disk) -> Option<&'a Vec<u64>> {
        let inode = self.inode.filter(|inode| disk.files.get(&self.file) == Some(inode))?;
        disk.rows(inode).filter(|rows| rows.starts_with(&self.log.0))
    }

    /// The ticket of a file that cannot be read is never logged.
    pub fn ticket(&self, disk: &Disk) -> u64 {
        self.rows(disk).map_or(u64::MAX, |rows| rows.len() as u64)
    }

    pub fn progress(&self) -> Progress {
        let acknowledged_lsn = self.replicator.as_ref().map_or(0, |(machine, _)| machine.snapshot().acknowledged_lsn);
        let logged = self.log.0.len() as u64;
        Progress {
            logged_ticket: logged,
            logged_lsn: logged,
            acknowledged_lsn,
            acknowledged_bytes: acknowledged_lsn * ROW_BYTES,
            is_working: false,
            is_stopped: self.stop.is_some(),
        }
    }

    pub fn is_settled(&self, disk: &Disk) -> bool {
        self.stop.is_none() && self.progress().acknowledged_lsn == self.ticket(disk)
    }

    pub fn lingers(&self, disk: &Disk) -> bool {
        let is_unchanged = |inode: usize| {
            disk.inodes[inode].is_open && disk.path_of(inode).is_none() && disk.rows(inode) == Some(&self.log.0)
        };
        !self.is_fenced && !disk.files.contains_key(&self.file) && self.inode.is_some_and(is_unchanged)
    }

    /// Whether it has noticed that its closed file has left a vacant name before its stream was bound.
    pub fn has_left_unlogged(&self, disk: &Disk) -> bool {
        let is_closed = self.inode.is_some_and(|inode| !disk.inodes[inode].is_open);
        self.stop.is_some()
            && !self.is_fenced
            && self.replicator.is_none()
            && is_closed
            && !disk.files.contains_key(&self.file)
    }

    /// Whether it has left, and will send nothing more.
    pub fn has_ended(&self) -> bool {
        self.has_left && (self.is_fenced || self.progress().acknowledged_lsn == self.log.0.len() as u64)
    }

    pub fn logged_rows(&self) -> &[u64] {
        &self.log.0
    }

    pub fn fail(&mut self, code: &str) {
        self.stop.get_or_insert(Error::Capture(Condition::new(code, self.file.display())));
    }

    fn fence(&mut self, code: &str) {
        self.is_fenced = true;
        self.fail(code);
    }

    /// Logs the new rows, and sends at most one request.
    pub fn run(&mut self, disk: &Disk, now_ms: u64) {
        if self.is_asleep || self.has_ended() || (self.stop.is_some() && !self.has_left && !self.lingers(disk)) {
            return;
        }
        if !self.has_left && self.stop.is_none() {
            let Some(rows) = self.rows(disk) else { return self.fail("file_replaced") };
            self.log.0.clone_from(rows);
        }
        if self.replicator.is_none() {
            return self.bind();
        }
        if self.actions.is_empty() {
            self.step(Event::Wanted, now_ms);
        }
        while let Some(action) = self.actions.pop_front() {
            match action {
                Action::Send(request) => return self.send(&request, now_ms),
                Action::Stop(reason) => self.fence(reason.code.as_str()),
                // No process is restarted, so nothing needs to be saved.
                _ => {}
            }
        }
    }

    fn bind(&mut self) {
        // The head shows whether it took effect.
        drop(self.stream.create(CONTENT_TYPE, None, false));
        let found = self.stream.head().1;
        let Some((identity, head)) = found.identity.zip(found.answer.done()) else { return };
        if head.next > Offset(0) {
            return self.fence("not_empty");
        }
        let start = Start {
            incarnation: head.incarnation,
            cluster_id: identity.cluster_id,
            lineage: u128::from(self.random.next_u64()).to_le_bytes(),
            acknowledged: LogPosition(0),
            acknowledged_lsn: 0,
            stream_end: Offset(0),
            epoch: 0,
            in_flight: None,
        };
        let machine = Machine::new(start).without_idle_claims().with_transport(self.stream.transport());
        self.replicator = Some((machine, Performer { stream: self.stream.clone(), incarnation: head.incarnation }));
    }

    fn step(&mut self, event: Event, now_ms: u64) {
        let (machine, _) = self.replicator.as_mut().expect("it is bound");
        let mut actions = Vec::new();
        machine.step(event, &mut Environment { now_ms, log: &self.log, random: &mut self.random }, &mut actions);
        self.actions.extend(actions);
    }

    fn send(&mut self, request: &Request, now_ms: u64) {
        let read = |from, length, into: &mut Vec<u8>| {
            into.extend(self.log.bytes_from(from).take(length));
            Ok(())
        };
        let body = match request {
            Request::Claim(claim) => Some((encode_claim(claim), Digest::of(&encode_claim(claim)))),
            Request::Append(batch) => Some(batch_bytes(batch, &self.log, read).expect("the log has it")),
            _ => None,
        };
        let (_, performer) = self.replicator.as_ref().expect("it is bound");
        let (token, reply) = performer.perform(request, body, &|| now_ms);
        self.step(Event::Answered { token, reply: Box::new(reply) }, now_ms);
    }
}
