//! A small stream of JSON lines beside a database, of which the last one counts (`docs/formats/capture.md`).

use super::context::{Options, Result};
use crate::remote::replicator::connect::{RemoteStream, StreamInfo};
use highwater_base::Offset;
use highwater_client::Append;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::time::{Duration, Instant};

/// How much of the stream's end is read, until that has a whole line. In a bucket, each earlier line costs a request.
const TAIL_BYTES: [u64; 4] = [128, 2 << 10, 64 << 10, 1 << 20];
/// A cluster may have an intact replica for a second attempt.
const CORRUPT_REPORTS: u32 = 2;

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

    pub fn last<T: DeserializeOwned>(&self) -> Result<Option<T>> {
        let Some(StreamInfo { head, .. }) = self.find()? else { return Ok(None) };
        for tail_bytes in TAIL_BYTES {
            let from = Offset(head.next.0.saturating_sub(tail_bytes)).max(head.retained);
            let mut tail = Vec::new();
            let mut at = from;
            while at < head.next {
                let read =
                    self.remote.read_unless_corrupt(at, head.next.since(at), head.incarnation, CORRUPT_REPORTS)?;
                // Damage here must not keep an intact database from starting. The next line replaces what was lost.
                let Some(read) = read else { return Ok(None) };
                if read.body.is_empty() {
                    break;
                }
                tail.extend_from_slice(&read.body);
                at = read.next;
            }
            // The end of a line that was cut is not valid JSON.
            let last = tail.rsplit(|byte| *byte == b'\n').find_map(|line| serde_json::from_slice(line).ok());
            if last.is_some() || from == head.retained {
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

    pub fn delete(&self) -> Result<()> {
        if let Some(found) = self.find()? {
            self.remote.request(|| self.remote.stream.delete(Some(found.head.incarnation)).1)?;
        }
        Ok(())
    }
}
