//! Counts a process's requests to buckets, which its owner pays for.

use highwater_base::Lock as _;
use highwater_objects::{Condition, Listed, Object, Objects, Pending};
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(60);
const RESOLUTION: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Price {
    GetOrDelete,
    PutOrList,
}

/// The requests of one second.
#[derive(Debug)]
struct Second {
    began: Instant,
    all: u64,
    put_or_list: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Meter(Mutex<VecDeque<Second>>);

impl Meter {
    fn count(&self, price: Price) {
        let mut seconds = self.0.locked();
        let put_or_list = u64::from(price == Price::PutOrList);
        match seconds.back_mut().filter(|last| last.began.elapsed() < RESOLUTION) {
            Some(last) => {
                last.all += 1;
                last.put_or_list += put_or_list;
            }
            None => {
                seconds.retain(|second| second.began.elapsed() < WINDOW);
                seconds.push_back(Second { began: Instant::now(), all: 1, put_or_list });
            }
        }
    }

    /// The requests of the last minute, and those of them that were PUT or LIST.
    pub fn recent(&self) -> (u64, u64) {
        let seconds = self.0.locked();
        let recent = seconds.iter().filter(|second| second.began.elapsed() < WINDOW);
        recent.fold((0, 0), |(all, put_or_list), second| (all + second.all, put_or_list + second.put_or_list))
    }
}

/// Counts the requests that pass through it. A listing counts once, however many pages it has.
pub(crate) struct Metered<'a> {
    pub objects: Box<dyn Objects + 'a>,
    pub meter: &'a Meter,
}

impl Objects for Metered<'_> {
    fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<Object>> {
        self.meter.count(Price::GetOrDelete);
        self.objects.get(name)
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Vec<u8>, condition: Condition) -> Pending<'a, bool> {
        self.meter.count(Price::PutOrList);
        self.objects.put(name, bytes, condition)
    }

    fn put_after<'a>(
        &'a self,
        turn: Pending<'a, ()>,
        name: &'a str,
        bytes: Vec<u8>,
        condition: Condition,
    ) -> Pending<'a, bool> {
        self.meter.count(Price::PutOrList);
        self.objects.put_after(turn, name, bytes, condition)
    }

    fn list<'a>(&'a self, folder: &'a str, after: Option<&'a str>, limit: usize) -> Pending<'a, Vec<Listed>> {
        self.meter.count(Price::PutOrList);
        self.objects.list(folder, after, limit)
    }

    fn folders<'a>(&'a self, folder: &'a str) -> Pending<'a, Vec<String>> {
        self.meter.count(Price::PutOrList);
        self.objects.folders(folder)
    }

    fn delete<'a>(&'a self, name: &'a str) -> Pending<'a, ()> {
        self.meter.count(Price::GetOrDelete);
        self.objects.delete(name)
    }
}
