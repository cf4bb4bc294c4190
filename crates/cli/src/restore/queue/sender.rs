//! Sends restored messages in batches. Each has its position in the backup, so a repeated command adds none twice.

use super::target::TargetQueue;
use crate::exit::{self, Status};
use crate::response;
use anyhow::{Result, ensure};
use highwater_api::messages::SentBatch;
use highwater_base::Millis;
use highwater_http::queue_restore::{RestoredMessage, show_message};
use highwater_queue::Failures;
use highwater_queue::api::Delivery;
use highwater_queue::limits::{BATCH_MAX, MESSAGE_BYTES_MAX};
use serde_json::{Value, json};

const RESTORE: &str = "/messages/restore";
const FAILURE_FIELDS: [&str; 4] = ["attempts", "reason", "sourceQueue", "sourceAttempts"];

pub(super) struct Sender<'a> {
    target: &'a TargetQueue<'a>,
    /// Names the backup and the queue.
    origin: String,
    /// The origin, and the position of the last message that was lost.
    source: String,
    /// Whether the server and the key allow the endpoint that keeps every field.
    is_exact: bool,
    batch: Vec<Value>,
    batch_bytes: usize,
    /// The messages of the batch that have failed before.
    batch_failed: usize,
    last_position: u64,
    counts: Counts,
}

#[derive(Default)]
pub(super) struct Counts {
    pub sent: usize,
    /// Those that an earlier run had sent.
    pub duplicates: usize,
    /// Those whose failures the server did not take.
    pub attempts_reset: usize,
}

impl<'a> Sender<'a> {
    pub fn new(target: &'a TargetQueue<'a>, source: String) -> Result<Self> {
        let is_exact = match target.post(RESTORE, &json!({ "source": source, "messages": [] })) {
            Ok(_) => true,
            Err(error) if exit::is(&error, Status::Later) => return Err(error),
            Err(error) => {
                eprintln!(
                    "highwater: the messages lose their send times, origins and SQS types. Keeping those needs a server \
                     of this release, and a key with the scopes manage and send: {error:#}"
                );
                false
            }
        };
        Ok(Self {
            target,
            origin: source.clone(),
            source,
            is_exact,
            batch: Vec::new(),
            batch_bytes: 0,
            last_position: 0,
            batch_failed: 0,
            counts: Counts::default(),
        })
    }

    /// Leaves out a lost message. The queue remembers only a source's highest position, so later messages get another
    /// source. Otherwise a restore from an intact copy of this backup would take the lost one for sent.
    pub fn skip(&mut self, position: u64) -> Result<()> {
        self.flush()?;
        self.source = format!("{}-after-{position}", self.origin);
        Ok(())
    }

    pub fn push(&mut self, position: u64, due: Option<Millis>, message: Delivery) -> Result<()> {
        assert!(position > self.last_position, "the queue would drop a message whose position does not rise");
        self.last_position = position;
        let failures = Failures::of(&message);
        let has_failed = failures != Failures::default();
        let encoded = if self.is_exact {
            json!(RestoredMessage::new(position, message.content, due, failures))
        } else {
            self.as_ordinary_send(position, due, message)
        };
        // A message's JSON is never smaller than it is.
        let bytes = encoded.to_string().len();
        if self.batch.len() == BATCH_MAX || self.batch_bytes + bytes > MESSAGE_BYTES_MAX {
            self.flush()?;
        }
        self.batch.push(encoded);
        self.batch_bytes += bytes;
        self.batch_failed += usize::from(has_failed);
        Ok(())
    }

    fn as_ordinary_send(&self, position: u64, due: Option<Millis>, message: Delivery) -> Value {
        // Counted from time 0, the delay is the due time.
        let shown = show_message(Delivery { due_in_ms: Some(due.map_or(0, |due| due.0)), ..message }, Millis(0));
        json!({
            "body": shown["body"],
            "encoding": shown["encoding"],
            "attributes": shown["attributes"],
            "group": shown["group"],
            "priority": shown["priority"],
            "notBefore": shown["dueAt"],
            "origin": { "source": self.source, "sequence": [position, 0] },
        })
    }

    fn flush(&mut self) -> Result<()> {
        let mut messages = std::mem::take(&mut self.batch);
        let failed = std::mem::take(&mut self.batch_failed);
        self.batch_bytes = 0;
        if messages.is_empty() {
            return Ok(());
        }
        let response = if self.is_exact {
            let post =
                |messages: &[Value]| self.target.post(RESTORE, &json!({ "source": self.source, "messages": messages }));
            match post(&messages) {
                // The cluster's upgrade is not finished, or the key does not cover a source queue.
                Err(error) if failed > 0 && exit::is(&error, Status::Failed) => {
                    for message in messages.iter_mut().filter_map(Value::as_object_mut) {
                        message.retain(|name, _| !FAILURE_FIELDS.contains(&name.as_str()));
                    }
                    let response = post(&messages)?;
                    if self.counts.attempts_reset == 0 {
                        eprintln!("highwater: the server rejects the attempts of messages that had failed: {error:#}");
                    }
                    self.counts.attempts_reset += failed;
                    response
                }
                response => response?,
            }
        } else {
            self.counts.attempts_reset += failed;
            self.target.post("/messages/batch", &json!({ "messages": messages }))?
        };
        let SentBatch { duplicates, .. } = response::parse(&response)?;
        ensure!(
            duplicates.len() == messages.len(),
            "the server confirmed {} of {} messages",
            duplicates.len(),
            messages.len()
        );
        let known = duplicates.iter().filter(|is_duplicate| **is_duplicate).count();
        self.counts.duplicates += known;
        self.counts.sent += messages.len() - known;
        Ok(())
    }

    pub fn finish(mut self) -> Result<Counts> {
        self.flush()?;
        Ok(self.counts)
    }
}
