//! A small stream of JSON lines beside a database, of which the last one counts (`docs/formats/capture.md`).

use super::context::{Options, Result};
use super::gaps::Gap;
use crate::remote::replicator::connect::{RemoteStream, StreamInfo};
use highwater_base::Offset;
use highwater_client::backend::Owner;
use highwater_client::{Append, Cause, Head, Outcome};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::time::{Duration, Instant};

/// How much of the stream's end is read, until that has a whole line. In a bucket, each earlier line costs a request.
const TAIL_BYTES: [u64; 4] = [128, 2 << 10, 64 << 10, 1 << 20];
/// A cluster may have an intact replica for a second attempt.
const CORRUPT_REPORTS: u32 = 2;
/// After this many conflicts, an update is appended without a condition.
const UPDATES_MAX: usize = 8;

pub(crate) struct LineStream {
    remote: RemoteStream,
    content_type: &'static str,
}

impl LineStream {
    /// Each request is tried once, and fails after `timeout` without progress.
    pub fn new(url: &str, content_type: &'static str, options: &Options, timeout: Duration) -> Result<Self> {
        let mut client = options.client();
        client.client.patience = timeout;
        Ok(Self { remote: RemoteStream::new(url, client)?.until(Some(Instant::now())), content_type })
    }

    pub fn retrying_for(self, timeout: Duration) -> Self {
        Self { remote: self.remote.until(Instant::now().checked_add(timeout)), ..self }
    }

    /// Another application's stream of that name counts as missing.
    fn find(&self) -> Result<Option<StreamInfo>> {
        Ok(self.remote.find()?.filter(|found| found.head.content_type == self.content_type))
    }

    pub fn has_lines(&self) -> Result<bool> {
        Ok(self.find()?.is_some_and(|found| found.head.next > Offset(0)))
    }

    pub fn last<T: DeserializeOwned>(&self) -> Result<Option<T>> {
        self.find()?.map_or(Ok(None), |found| self.last_before(&found.head, found.head.next))
    }

    /// The last line for which `is_early` holds, if it holds for all lines before that and for none after. A stream with
    /// a million lines takes about 30 reads.
    pub fn last_where<T: DeserializeOwned>(&self, is_early: impl Fn(&T) -> bool) -> Result<Option<T>> {
        let Some(StreamInfo { head, .. }) = self.find()? else { return Ok(None) };
        // The offsets that are left to try. The stream's end comes first, because most often no line is later.
        let (mut ends, mut end) = (head.retained.0..head.next.0 + 1, head.next.0);
        let mut found = None;
        while !ends.is_empty() {
            match self.last_before(&head, Offset(end))? {
                Some(line) if !is_early(&line) => ends.end = end,
                line => {
                    found = line.or(found);
                    ends.start = end + 1;
                }
            }
            end = ends.start.midpoint(ends.end);
        }
        Ok(found)
    }

    fn last_before<T: DeserializeOwned>(&self, head: &Head, end: Offset) -> Result<Option<T>> {
        // Each append is one line.
        let last_line = self.remote.stream.backend().and_then(|bucket| bucket.append_ending_at(end));
        for tail_bytes in last_line.map(|start| end.since(start)).into_iter().chain(TAIL_BYTES) {
            let from = Offset(end.0.saturating_sub(tail_bytes)).max(head.retained);
            let mut tail = Vec::new();
            let (mut at, mut has_gap) = (from, false);
            while at < end {
                let read = self.remote.read_unless_corrupt(at, end.since(at), head.incarnation, CORRUPT_REPORTS)?;
                // Damage here must not keep an intact database from starting. The next line replaces what was lost.
                let Some(read) = read else {
                    at = Offset(Gap::find(&self.remote, head, at.0, end.since(at))?.end);
                    tail.clear();
                    has_gap = true;
                    continue;
                };
                if read.body.is_empty() {
                    break;
                }
                tail.extend_from_slice(&read.body);
                at = read.next;
            }
            if end < head.next {
                // A read can pass `end`, and the middle of a line can be valid JSON.
                tail.truncate(tail.len().saturating_sub(at.since(end) as usize));
                tail.truncate(tail.iter().rposition(|byte| *byte == b'\n').unwrap_or(0));
            }
            // The end of a line that was cut is not valid JSON.
            let last = tail.rsplit(|byte| *byte == b'\n').find_map(|line| serde_json::from_slice(line).ok());
            if last.is_some() || has_gap || from == head.retained {
                return Ok(last);
            }
        }
        Ok(None)
    }

    pub fn append(&self, value: &impl Serialize) -> Result<()> {
        let Self { remote, content_type } = self;
        let line = serde_json::to_string(value).map_err(io::Error::from)? + "\n";
        remote.request(|| remote.stream.create(content_type, None, false).1)?;
        let append = Append { body: line.as_bytes(), content_type, incarnation: None, key: None, close: false };
        remote.request(|| remote.stream.append(&append).1)?;
        Ok(())
    }

    /// Changes the last line, and undoes no update that another process makes meanwhile. `edit` may run several times.
    pub fn update<T>(&self, mut edit: impl FnMut(&mut T)) -> Result<T>
    where
        T: Serialize + DeserializeOwned + Default + Clone + PartialEq,
    {
        let mut value = T::default();
        for _ in 0..UPDATES_MAX {
            let head = self.find()?.map(|found| found.head);
            let before: T =
                head.as_ref().map_or(Ok(None), |head| self.last_before(head, head.next))?.unwrap_or_default();
            value = before.clone();
            edit(&mut value);
            if value == before {
                return Ok(value);
            }
            let Some(head) = head else {
                // Another process may be writing the first line too.
                self.remote.request(|| self.remote.stream.create(self.content_type, None, false).1)?;
                continue;
            };
            let is_appended = self.append_after(&head, &value)?;
            if is_appended {
                return Ok(value);
            }
        }
        self.append(&value).map(|()| value)
    }

    /// Returns `false` if another line has come first.
    fn append_after(&self, head: &Head, value: &impl Serialize) -> Result<bool> {
        let Self { remote, content_type } = self;
        let line = serde_json::to_string(value).map_err(io::Error::from)? + "\n";
        let (body, incarnation) = (line.as_bytes(), Some(head.incarnation));
        let append = Append { body, content_type, incarnation, key: None, close: false };
        Ok(remote.request(|| {
            let (_, answer) = if remote.transport().has_server {
                remote.stream.append_in_order(&append, Some(&format!("{:020}", head.next.0)))
            } else {
                remote.stream.append_at(&append, head.next)
            };
            let mut answer = answer.map(|_| true);
            if answer.cause() == Some(Cause::Conflict) {
                answer.outcome = Outcome::Done(false);
            }
            answer
        })?)
    }

    /// Makes the loss of the last line show as damage. In a bucket, the line before it would otherwise count again.
    pub fn record_end(&self) -> Result<()> {
        let Some((bucket, found)) = self.remote.stream.backend().zip(self.find()?) else { return Ok(()) };
        let owner = Owner { incarnation: found.head.incarnation, epoch: None };
        Ok(self.remote.request(|| bucket.record_end(owner, found.head.next))?)
    }

    pub fn delete(&self) -> Result<()> {
        if let Some(found) = self.find()? {
            self.remote.request(|| self.remote.stream.delete(Some(found.head.incarnation)).1)?;
        }
        Ok(())
    }
}
