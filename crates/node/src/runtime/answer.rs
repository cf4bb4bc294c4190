//! The shard core's replies.

use crate::api::json;
use crate::api::pds::Session;
use crate::api::snapshot::{ObjectLocated, SnapshotAnswer};
use crate::api::{ControlAnswer, ReadAnswer, Unavailable, WriteAnswer};
use bytes::{Buf, Bytes};
use highwater_base::{GroupId, Incarnation, Offset};
use highwater_cluster::Rejection;
use highwater_store::{Pin, ReadError, ReadPlan, StoreReader};
use highwater_stream::{Head, StreamRejection};

/// The reply to a request.
#[derive(Debug)]
pub enum Answer {
    /// To a write.
    Write(Result<WriteAnswer, Unavailable>),
    /// To a change of the control plane.
    Control(Result<ControlAnswer, Unavailable>),
    /// To a head.
    Head(Result<Result<Head, StreamRejection>, Unavailable>),
    /// To a read: where the bytes are.
    Read(Result<Result<ReadLocated, StreamRejection>, Unavailable>),
    /// To a snapshot query.
    Snapshot(Result<Result<SnapshotAnswer, StreamRejection>, Unavailable>),
    /// The location of a snapshot part's bytes.
    Located(Result<ObjectLocated, Unavailable>),
    /// To the early check of a keyed write.
    Early(Result<Option<WriteAnswer>, Unavailable>),
    /// To a pin request: the pinned checkpoint.
    Pin(Result<Pin, Unavailable>),
    /// To a request about a queue.
    Queue(Result<crate::api::queue::QueueLocated, Unavailable>),
    /// To a change of the topology.
    Topology(Result<Result<u64, Rejection>, Unavailable>),
    /// To a request to the PDS.
    Pds(Result<Session, Unavailable>),
    /// To the reports of database copies.
    Copies(Result<highwater_api::copies::Update, Unavailable>),
}

/// A read whose bytes are located and not yet fetched.
#[derive(Debug)]
pub struct ReadLocated {
    /// The group that stores the bytes.
    pub group: GroupId,
    /// The blocks to read; `None` if there are none.
    pub plan: Option<ReadPlan>,
    /// Where the read begins.
    pub start: Offset,
    /// Where it ends.
    pub next: Offset,
    /// The stream's incarnation ID.
    pub incarnation: Incarnation,
    /// Its content type.
    pub content_type: String,
    /// Whether `next` is the stream's end.
    pub up_to_date: bool,
    /// Whether `next` is the end of a closed stream.
    pub closed: bool,
    /// Whether the read waited and no data arrived.
    pub timed_out: bool,
    /// Whether the plan includes the byte before `start`, which shows whether `start` is a message boundary.
    pub led: bool,
}

impl ReadLocated {
    /// Fetches the bytes; blocks on the disk.
    /// # Errors
    /// `Moved` if they must be located again, or what is wrong.
    pub fn fetch(self, reader: Option<&StoreReader>) -> Result<ReadAnswer, ReadError> {
        let mut body = match (&self.plan, reader) {
            (Some(plan), Some(reader)) => reader.read(plan)?,
            (Some(_), None) => return Err(ReadError::Log("the group's files are not open".to_owned())),
            (None, _) => Bytes::new(),
        };
        let boundary = !self.led || body.first() == Some(&json::BOUNDARY);
        if self.led {
            body.advance(1);
        }
        Ok(ReadAnswer {
            start: self.start,
            next: self.next,
            incarnation: self.incarnation,
            content_type: self.content_type,
            up_to_date: self.up_to_date,
            closed: self.closed,
            body,
            boundary,
            timed_out: self.timed_out,
        })
    }
}
