//! A bucket in memory, whose requests fail in every way that real ones do.

use crate::store::{Condition, Fault, Listed, Object, Objects, Pending, Store};
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use highwater_base::random::SplitMix;
use highwater_base::{Lock as _, Millis, Random as _};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// How a provider treats conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Conditions {
    Enforced,
    IgnoresAbsent,
    IgnoresVersion,
    RejectsEveryVersion,
    /// The store enforces conditions, but takes a version only without its quotes.
    Unquoted,
    /// The store checks, and writes later.
    NotAtomic,
    NotImplemented,
}

#[derive(Clone)]
enum Write {
    Put { name: String, bytes: Vec<u8>, condition: Condition },
    Delete { name: String },
}

/// On one thread, a seed gives one run.
pub struct MemoryStore {
    objects: Mutex<BTreeMap<String, Vec<u8>>>,
    conditions: Conditions,
    fault_percent: AtomicU64,
    is_down: AtomicBool,
    denies_deletes: AtomicBool,
    requests: AtomicU64,
    random: Mutex<SplitMix>,
    /// Writes whose callers have given up.
    late: Mutex<Vec<Write>>,
}

/// Lets other tasks run.
pub async fn pause() {
    let mut has_paused = false;
    std::future::poll_fn(|context| {
        context.waker().wake_by_ref();
        if std::mem::replace(&mut has_paused, true) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

pub fn finish<T>(task: impl Future<Output = T>) -> T {
    let mut task = std::pin::pin!(task);
    loop {
        if let Poll::Ready(value) = task.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return value;
        }
    }
}

/// Like an `ETag`, it repeats if the contents do.
fn version(bytes: &[u8]) -> String {
    format!("\"{}\"", highwater_base::Digest::of(bytes))
}

fn lost() -> Fault {
    Fault::Unavailable("no response".to_owned())
}

impl MemoryStore {
    pub fn new(seed: u64, conditions: Conditions) -> Self {
        let (objects, fault_percent, is_down, denies_deletes, requests, late) = Default::default();
        let random = Mutex::new(SplitMix::new(seed));
        Self { objects, conditions, fault_percent, is_down, denies_deletes, requests, random, late }
    }

    /// The objects by name, to inspect or to damage.
    pub fn contents(&self) -> MutexGuard<'_, BTreeMap<String, Vec<u8>>> {
        self.objects.locked()
    }

    /// Sets the chance of each kind of fault: a lost response, a repeated write and a late one.
    pub fn set_fault_percent(&self, percent: u64) {
        self.fault_percent.store(percent, Relaxed);
    }

    /// While it is down, every request fails without an effect.
    pub fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Relaxed);
    }

    pub fn set_denies_deletes(&self, denies: bool) {
        self.denies_deletes.store(denies, Relaxed);
    }

    /// The number of requests since the last call.
    pub fn take_requests(&self) -> u64 {
        self.requests.swap(0, Relaxed)
    }

    pub fn draw(&self) -> u64 {
        self.random.locked().next_u64()
    }

    pub fn below(&self, bound: u64) -> u64 {
        self.random.locked().below(bound)
    }

    fn strikes(&self) -> bool {
        self.below(100) < self.fault_percent.load(Relaxed)
    }

    /// Returns whether there was one.
    pub fn apply_late_write(&self) -> bool {
        let count = self.late.locked().len() as u64;
        if count > 0 {
            let write = self.late.locked().swap_remove(self.below(count) as usize);
            self.apply(write);
        }
        count > 0
    }

    fn allows(&self, name: &str, condition: &Condition) -> bool {
        let objects = self.objects.locked();
        match (condition, self.conditions) {
            (Condition::None, _)
            | (Condition::Absent, Conditions::IgnoresAbsent)
            | (Condition::Version(_), Conditions::IgnoresVersion) => true,
            (Condition::Version(_), Conditions::RejectsEveryVersion) => false,
            (Condition::Absent, _) => !objects.contains_key(name),
            (Condition::Version(wanted), Conditions::Unquoted) => {
                objects.get(name).is_some_and(|bytes| version(bytes).trim_matches('"') == wanted)
            }
            (Condition::Version(wanted), _) => objects.get(name).is_some_and(|bytes| version(bytes) == *wanted),
        }
    }

    fn apply(&self, write: Write) -> bool {
        match write {
            Write::Put { name, condition, .. } if !self.allows(&name, &condition) => return false,
            Write::Put { name, bytes, .. } => self.objects.locked().insert(name, bytes),
            Write::Delete { name } => self.objects.locked().remove(&name),
        };
        true
    }

    async fn request<T>(&self, serve: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
        self.requests.fetch_add(1, Relaxed);
        pause().await;
        if self.is_down.load(Relaxed) {
            return Err(lost());
        }
        let response = serve();
        pause().await;
        if self.strikes() { Err(lost()) } else { response }
    }

    fn write(&self, write: Write) -> Result<bool, Fault> {
        if matches!(write, Write::Delete { .. }) && self.denies_deletes.load(Relaxed) {
            return Err(Fault::Denied("403".to_owned()));
        }
        if self.strikes() {
            self.late.locked().push(write);
            return Err(lost());
        }
        if self.strikes() {
            // The client library repeats a request whose response it lost.
            self.apply(write.clone());
        } else if self.strikes() {
            // The first attempt is still on its way. A second, conditional one may then get 409.
            self.late.locked().push(write.clone());
            if matches!(&write, Write::Put { condition, .. } if *condition != Condition::None) {
                return Ok(false);
            }
        }
        Ok(self.apply(write))
    }

    fn names_below(&self, folder: &str) -> Vec<Listed> {
        let folder = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let objects = self.objects.locked();
        let listed = |(name, bytes): (&String, &Vec<u8>)| {
            Some(Listed { name: name.strip_prefix(&folder)?.to_owned(), bytes: bytes.len() as u64 })
        };
        objects.iter().filter_map(listed).collect()
    }
}

impl Store for MemoryStore {
    fn objects(&self, _timeout: Duration) -> Box<dyn Objects + '_> {
        Box::new(self)
    }

    fn block_on(&self, task: LocalBoxFuture<'_, ()>) {
        finish(task);
    }

    fn time(&self) -> Option<Millis> {
        None
    }

    fn provider(&self) -> String {
        "memory".to_owned()
    }
}

impl Objects for &MemoryStore {
    fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<Object>> {
        let object = |bytes: &Vec<u8>| Object { version: version(bytes), bytes: bytes.clone().into() };
        self.request(move || Ok(self.objects.locked().get(name).map(object))).boxed_local()
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Vec<u8>, mut condition: Condition) -> Pending<'a, bool> {
        async move {
            if self.conditions == Conditions::NotImplemented {
                return Err(Fault::Unsupported("501".to_owned()));
            }
            if self.conditions == Conditions::NotAtomic && self.allows(name, &condition) {
                condition = Condition::None;
            }
            self.request(|| self.write(Write::Put { name: name.to_owned(), bytes, condition })).await
        }
        .boxed_local()
    }

    /// Each page is a request of its own, so a listing is no snapshot.
    fn list<'a>(&'a self, folder: &'a str, after: Option<&'a str>, limit: usize) -> Pending<'a, Vec<Listed>> {
        const PAGE: usize = 4;
        async move {
            let mut listed: Vec<Listed> = Vec::new();
            loop {
                let after = listed.last().map(|last| last.name.clone()).or(after.map(str::to_owned));
                let later = || self.names_below(folder).into_iter().filter(|it| Some(&it.name) > after.as_ref());
                let page = self.request(|| Ok(Vec::from_iter(later().take(PAGE)))).await?;
                let is_last = page.len() < PAGE;
                listed.extend(page);
                if is_last || listed.len() >= limit {
                    listed.truncate(limit);
                    return Ok(listed);
                }
            }
        }
        .boxed_local()
    }

    fn folders<'a>(&'a self, folder: &'a str) -> Pending<'a, Vec<String>> {
        let first_part = |object: Listed| Some(object.name.split_once('/')?.0.to_owned());
        let folders = move || BTreeSet::from_iter(self.names_below(folder).into_iter().filter_map(first_part));
        self.request(move || Ok(Vec::from_iter(folders()))).boxed_local()
    }

    fn delete<'a>(&'a self, name: &'a str) -> Pending<'a, ()> {
        self.request(move || self.write(Write::Delete { name: name.to_owned() }).map(drop)).boxed_local()
    }
}
