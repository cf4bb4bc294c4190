//! Responses of the queue service.

use super::Durability;
use highwater_base::GroupId;
use highwater_queue::{Error, Response};
use highwater_store::{ReadError, ReadPlan, StoreReader};
use serde::{Deserialize, Serialize};

/// The response of a spool's primary. A spool is a replicated log that stores queues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueAnswer {
    /// The queue's result.
    pub result: Result<Response, Error>,
    /// For a logged write: how many replicas held it.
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
    /// One read for each of the response's stored ranges.
    pub plans: Vec<ReadPlan>,
}

impl QueueLocated {
    /// Reads the contents of the messages. Blocks.
    /// # Errors
    /// `Moved` if the request must be repeated, or what is wrong.
    pub fn fetch(mut self, reader: Option<&StoreReader>) -> Result<QueueAnswer, ReadError> {
        let Ok(response) = &mut self.answer.result else { return Ok(self.answer) };
        let mut ranges = Vec::with_capacity(self.plans.len());
        for plan in &self.plans {
            ranges.push(reader.ok_or(ReadError::Moved)?.read(plan)?);
        }
        response.fill(ranges).map_err(|id| ReadError::Log(format!("cannot decode message {id}")))?;
        Ok(self.answer)
    }
}
