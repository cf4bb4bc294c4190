//! Checks a queue request against its account's limits, for every front end.

use super::QueueError;
use super::environment::Operation;
use super::routing::{self, QueueName};
use crate::api::usage::LimitReservation;
use crate::handle::Handle;
use highwater_control::Resource;
use highwater_queue::{Request, Response};
use std::time::Duration;

const LOOKUP_WAIT: Duration = Duration::from_secs(1);

impl Handle {
    /// Reserves what a request may add to a queue.
    pub(super) async fn reserve_for(
        &self,
        account: &str,
        queue: &str,
        request: &Request,
    ) -> Result<Vec<LimitReservation>, QueueError> {
        self.find_queue(account, queue).await?;
        let mut reservations = Vec::new();
        let (resource, names) = match request {
            Request::Send(batch) => {
                reservations.push(self.reserve(account, Resource::Messages, batch.messages()).await?);
                reservations.push(self.reserve(account, Resource::DedupKeys, batch.keys()).await?);
                (Resource::OutboxSources, batch.sources())
            }
            Request::PutSchedule(name, _) => (Resource::Schedules, vec![name.clone()]),
            _ => return Ok(reservations),
        };
        if let Ok(reservation) = self.reserve(account, resource, names.len() as u64).await {
            reservations.push(reservation);
            return Ok(reservations);
        }
        // An account at its limit can still use the sources and schedules that it has.
        let lookup =
            if resource == Resource::Schedules { Request::Schedules } else { Request::NewSources(names.clone()) };
        let operation = Operation::begin(self, LOOKUP_WAIT);
        let new = match routing::run(&operation, QueueName { account, name: queue }, &lookup).await?.response {
            Response::Schedules(known) => names.iter().filter(|name| !known.contains_key(*name)).count() as u64,
            Response::Count(new) => new,
            _ => names.len() as u64,
        };
        reservations.push(self.reserve(account, resource, new).await?);
        Ok(reservations)
    }
}
