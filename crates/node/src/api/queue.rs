//! Responses of the queue service.

use super::Durability;
use bytes::Bytes;
use highwater_base::{GroupId, wire};
use highwater_queue::{Error, Response};
use highwater_store::{ReadError, ReadPlan, StoreReader};
use serde::{Deserialize, Serialize};

/// The primary's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueAnswer {
    /// What the queue said.
    pub result: Result<Response, Error>,
    /// For a logged write: how many copies held it.
    pub durability: Option<Durability>,
    /// The spool's epoch.
    pub epoch: u64,
}

/// A response whose messages are located and not yet read.
#[derive(Debug)]
pub struct QueueLocated {
    /// The response.
    pub answer: QueueAnswer,
    /// The spool's partition.
    pub group: GroupId,
    /// One read for each run of adjacent messages.
    pub plans: Vec<ReadPlan>,
}

impl QueueLocated {
    /// Reads the contents of the messages. Blocks.
    /// # Errors
    /// `Moved` if the request must be repeated, or what is wrong.
    pub fn fetch(mut self, reader: Option<&StoreReader>) -> Result<QueueAnswer, ReadError> {
        let Ok(Response::Messages(messages, _)) = &mut self.answer.result else { return Ok(self.answer) };
        let mut plans = self.plans.iter();
        let mut run = Bytes::new();
        for message in messages {
            if run.is_empty()
                && let Some(plan) = plans.next()
            {
                run = reader.ok_or(ReadError::Moved)?.read(plan)?;
            }
            let bytes = run.split_to(run.len().min((message.stored.1.end - message.stored.1.start) as usize));
            message.content = wire::decode(&bytes)
                .map_err(|error| ReadError::Log(format!("cannot decode message {}: {error}", message.id)))?;
        }
        Ok(self.answer)
    }
}
