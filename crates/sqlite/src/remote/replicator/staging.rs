//! Uploads the next batches of a large commit to a bucket beside the one in flight.
//!
//! A *staged* batch has no effect until the state machine asks for exactly that batch, and it is verified and recorded
//! like any other. So the machine still has one append in flight, and a wrong guess costs only its bytes.

use super::machine::{PreparedBatch, Reply, Request};
use super::perform::{Body, Performer, batch_bytes};
use crate::formats::batch::{self, Batch, PRODUCER_ID};
use crate::local::engine::{Engine, LogPosition};
use bytes::Bytes;
use highwater_base::{Digest, Offset};
use highwater_client::backend::Staged;
use highwater_client::{Key, Outcome, TokenId};
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

/// For all databases of a process. Each takes 8 MiB, and several databases fill the link anyway.
const STAGED_IN_PROCESS_MAX: usize = 3;

static STAGED_IN_PROCESS: AtomicUsize = AtomicUsize::new(0);

struct Permit;

impl Permit {
    fn take() -> Option<Self> {
        let earlier = STAGED_IN_PROCESS.fetch_add(1, Ordering::Relaxed);
        let permit = Self;
        (earlier < STAGED_IN_PROCESS_MAX).then_some(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        STAGED_IN_PROCESS.fetch_sub(1, Ordering::Relaxed);
    }
}

struct StagedBatch {
    batch: PreparedBatch,
    body: Bytes,
    digest: Digest,
    upload: Box<dyn Staged>,
    _permit: Permit,
}

/// Takes the place of the [`Performer`] for the batches that it has staged.
#[derive(Default)]
pub(super) struct Staging {
    batches: VecDeque<StagedBatch>,
}

impl Staging {
    pub fn cancel(&mut self) {
        self.batches.clear();
    }

    /// As [`Performer::prepare`]. Afterwards, either the first staged batch is the request's, or there is none.
    pub fn prepare(&mut self, performer: &Performer, request: &Request, engine: &Engine) -> io::Result<Body> {
        let batches = std::mem::take(&mut self.batches);
        let is_requested = |first: &&StagedBatch| matches!(request, Request::Append(batch) if *batch == first.batch);
        let Some(first) = batches.front().filter(is_requested) else {
            drop(batches);
            return performer.prepare(request, engine);
        };
        let batch::Body::Data(records) = Batch::decode(&first.body).map_err(io::Error::other)?.body else {
            unreachable!("no claim is staged");
        };
        // Damage to the log must not reach the stream.
        engine.verify_log(first.batch.from, &records)?;
        performer.record_in_flight(&first.batch, first.digest, engine)?;
        self.batches = batches;
        Ok(None)
    }

    /// As [`Performer::perform`], and meanwhile stages the batches that end at `next_ends`.
    pub fn perform(
        &mut self,
        (performer, engine): (&Performer, &Engine),
        (request, body): (&Request, Body),
        next_ends: &[LogPosition],
        now_ms: &dyn Fn() -> u64,
    ) -> (TokenId, Reply) {
        let (token, reply) = if let Some(mut first) = self.batches.pop_front() {
            let started = now_ms();
            first.upload.release();
            self.extend(performer, engine, (first.batch, first.body.len()), next_ends);
            let answer = first.upload.finish();
            let took_ms = now_ms().saturating_sub(started);
            (
                TokenId::default(),
                Reply::Written { answer, body_bytes: first.body.len() as u64, digest: first.digest, took_ms },
            )
        } else {
            if let (Request::Append(batch), Some((bytes, _))) = (request, &body) {
                self.extend(performer, engine, (*batch, bytes.len()), next_ends);
            }
            performer.perform(request, body, now_ms)
        };
        if !matches!(&reply, Reply::Written { answer, .. } if matches!(answer.outcome, Outcome::Done(_))) {
            self.cancel();
        }
        (token, reply)
    }

    /// `in_flight` comes with the length of its body. A batch that cannot be staged is sent in the usual way.
    fn extend(
        &mut self,
        performer: &Performer,
        engine: &Engine,
        in_flight: (PreparedBatch, usize),
        ends: &[LogPosition],
    ) {
        for &to in ends.iter().skip(self.batches.len()) {
            let (last, body_bytes) = self.batches.back().map_or(in_flight, |last| (last.batch, last.body.len()));
            let stream_offset = Offset(last.stream_offset.0 + body_bytes as u64);
            let batch = PreparedBatch { seq: last.seq + 1, from: last.to, to, stream_offset, digest: None, ..last };
            let Some(staged) = stage(performer, engine, batch) else { return };
            self.batches.push_back(staged);
        }
    }
}

fn stage(performer: &Performer, engine: &Engine, batch: PreparedBatch) -> Option<StagedBatch> {
    let backend = performer.stream.backend().filter(|backend| backend.can_stage())?;
    let permit = Permit::take()?;
    let (body, digest) = batch_bytes(&batch, engine, |from, length, into| engine.read_log(from, length, into)).ok()?;
    let body = Bytes::from(body);
    let key = Key { id: PRODUCER_ID.to_owned(), epoch: batch.epoch, seq: batch.seq };
    let upload = backend.stage(performer.incarnation, key, batch.stream_offset, body.clone())?;
    Some(StagedBatch { batch, body, digest, upload, _permit: permit })
}
