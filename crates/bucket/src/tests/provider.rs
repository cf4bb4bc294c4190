//! A bucket in memory, whose requests fail in every way that real ones do.

use crate::error::Result as Outcome;
use crate::objects::{Condition, Fault, Listed, Object, Objects, Pending};
use crate::protocol::{Log, Memory};
use futures_util::FutureExt as _;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use highwater_node::offsite::Sealer;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};

pub const PREFIX: &str = "app";

/// How a provider treats conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conditions {
    Enforced,
    IgnoresAbsent,
    IgnoresVersion,
    RejectsEveryVersion,
    /// It checks, and writes later.
    NotAtomic,
    NotImplemented,
}

#[derive(Clone)]
enum Write {
    Put { name: String, bytes: Vec<u8>, condition: Condition },
    Delete { name: String },
}

pub struct Provider {
    pub objects: RefCell<BTreeMap<String, Vec<u8>>>,
    pub conditions: Conditions,
    /// The chance of each kind of fault, in percent.
    pub fault_percent: Cell<u64>,
    pub sealer: Sealer,
    pub requests: Cell<u64>,
    random: RefCell<SplitMix>,
    /// Writes whose callers have given up.
    late: RefCell<Vec<Write>>,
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
    highwater_base::Digest::of(bytes).to_string()
}

fn lost() -> Fault {
    Fault::Unavailable("no response".to_owned())
}

impl Provider {
    pub fn new(seed: u64, conditions: Conditions) -> Self {
        let (objects, fault_percent, requests, late) = Default::default();
        let random = RefCell::new(SplitMix::new(seed));
        Self { objects, conditions, fault_percent, sealer: Sealer::new(None), requests, random, late }
    }

    pub fn below(&self, bound: u64) -> u64 {
        self.random.borrow_mut().below(bound)
    }

    fn strikes(&self) -> bool {
        self.below(100) < self.fault_percent.get()
    }

    /// Runs an operation of the process that has this memory.
    pub async fn run<T>(
        &self,
        memory: &Mutex<Memory>,
        operation: impl AsyncFnOnce(&Log<'_>) -> Outcome<T>,
    ) -> Outcome<T> {
        let random = || self.random.borrow_mut().next_u64();
        let incarnation = memory.lock().unwrap().root.as_ref().map(|root| root.incarnation);
        operation(&Log { objects: self, prefix: PREFIX, sealer: &self.sealer, memory, random: &random, incarnation })
            .await
    }

    /// Returns whether there was one.
    pub fn apply_late_write(&self) -> bool {
        let count = self.late.borrow().len() as u64;
        if count > 0 {
            let write = self.late.borrow_mut().swap_remove(self.below(count) as usize);
            self.apply(write);
        }
        count > 0
    }

    fn allows(&self, name: &str, condition: &Condition) -> bool {
        let objects = self.objects.borrow();
        match (condition, self.conditions) {
            (Condition::None, _)
            | (Condition::Absent, Conditions::IgnoresAbsent)
            | (Condition::Version(_), Conditions::IgnoresVersion) => true,
            (Condition::Version(_), Conditions::RejectsEveryVersion) => false,
            (Condition::Absent, _) => !objects.contains_key(name),
            (Condition::Version(wanted), _) => objects.get(name).is_some_and(|bytes| version(bytes) == *wanted),
        }
    }

    fn apply(&self, write: Write) -> bool {
        match write {
            Write::Put { name, condition, .. } if !self.allows(&name, &condition) => return false,
            Write::Put { name, bytes, .. } => self.objects.borrow_mut().insert(name, bytes),
            Write::Delete { name } => self.objects.borrow_mut().remove(&name),
        };
        true
    }

    async fn request<T>(&self, serve: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
        self.requests.set(self.requests.get() + 1);
        pause().await;
        let response = serve();
        pause().await;
        if self.strikes() { Err(lost()) } else { response }
    }

    fn write(&self, write: Write) -> Result<bool, Fault> {
        if self.strikes() {
            self.late.borrow_mut().push(write);
            return Err(lost());
        }
        if self.strikes() {
            // The client library repeats a request whose response it lost.
            self.apply(write.clone());
        } else if self.strikes() {
            // The first attempt is still on its way. A second, conditional one may then get 409.
            self.late.borrow_mut().push(write.clone());
            if matches!(&write, Write::Put { condition, .. } if *condition != Condition::None) {
                return Ok(false);
            }
        }
        Ok(self.apply(write))
    }

    fn names_below(&self, folder: &str) -> Vec<Listed> {
        let folder = format!("{folder}/");
        let objects = self.objects.borrow();
        let listed = |(name, bytes): (&String, &Vec<u8>)| {
            Some(Listed { name: name.strip_prefix(&folder)?.to_owned(), bytes: bytes.len() as u64 })
        };
        objects.iter().filter_map(listed).collect()
    }
}

impl Objects for Provider {
    fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<Object>> {
        let object = |bytes: &Vec<u8>| Object { version: version(bytes), bytes: bytes.clone().into() };
        self.request(move || Ok(self.objects.borrow().get(name).map(object))).boxed_local()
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
