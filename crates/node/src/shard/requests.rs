//! Routes each request to the service of its partition.

use super::{Now, Output, ShardCore, Slot, Token};
use crate::api::pds::PdsRequest;
use crate::api::{GroupState, Unavailable};
use crate::runtime::request::Request;
use crate::runtime::service::Context;
use crate::services::streams::Streams;
use highwater_queue::Machine;
use highwater_store::{Found, LookupError, Store};

impl<T: Token> ShardCore<T> {
    /// Why a partition takes no request on this node, if it does not.
    pub(super) fn rejection(&self, number: u32) -> Option<Unavailable> {
        let partition = self.running(number).filter(|_| self.failed.is_none());
        let rejection = partition.map_or(Some(Unavailable::ApplyStopped), |partition| partition.rejection());
        // In a cluster, another replica can take over. A spool that is loading has not stopped.
        let is_temporary = self.is_member() || self.failed.is_none() && self.unloaded.contains_key(&number);
        rejection.map(|why| if is_temporary { Unavailable::NoLeader { group: number } } else { why })
    }

    /// Why each group of the streams takes no request now, if it does not.
    #[must_use]
    pub fn rejections(&self) -> Vec<Option<Unavailable>> {
        (0..self.groups()).map(|number| self.rejection(number)).collect()
    }

    /// Whether [`Self::rejections`] may have changed since the last call.
    pub fn take_rejections_changed(&mut self) -> bool {
        std::mem::take(&mut self.rejections_changed)
    }

    /// The machine and the store of a stream group that this node leads.
    pub(crate) fn led_streams(&self, number: u32) -> Result<(&highwater_stream::Machine, &Store), Unavailable> {
        self.led(number).map(|streams| (&streams.state.machine, &streams.partition.store))
    }

    pub(crate) fn led(&self, number: u32) -> Result<&Streams<T>, Unavailable> {
        match (self.rejection(number), self.slots.get(&number).and_then(Slot::streams)) {
            (None, Some(streams)) => Ok(streams),
            (rejection, _) => Err(rejection.unwrap_or(Unavailable::ApplyStopped)),
        }
    }

    pub(super) fn request(&mut self, token: T, request: Request, now: Now, out: &mut Vec<Output<T>>) {
        match request {
            Request::ConfirmLeader { group } => self.confirm_leader(token, group.0, out),
            Request::Pin { group } => self.request_pin(token, group.0, out),
            Request::Export { group } => self.request_export(token, group.0, out),
            request => self.request_service(token, request, now, out),
        }
    }

    /// Gives a request to the service of its partition, or responds why that does not take it.
    fn request_service(&mut self, token: T, request: Request, now: Now, out: &mut Vec<Output<T>>) {
        self.refresh_aggregates();
        let number = request.partition(self.groups());
        let rejection = self.admit(number, &request);
        match self.staging_quorum(number, &request).filter(|_| rejection.is_none()) {
            Some(quorum) => self.stage(number, token, request, quorum),
            None => self.give_to_service(number, token, request, rejection, now, out),
        }
    }

    pub(super) fn give_to_service(
        &mut self,
        number: u32,
        token: T,
        request: Request,
        rejection: Option<Unavailable>,
        now: Now,
        out: &mut Vec<Output<T>>,
    ) {
        let waiters_left = &mut self.options.live_reads_max.saturating_sub(self.live_reads());
        let is_member = self.is_member();
        let protocol = self.routes().topology.version();
        let service = match (rejection, self.slots.get_mut(&number).and_then(Slot::service_mut)) {
            (None, Some(service)) => service,
            (rejection, _) => {
                let why = rejection.unwrap_or(Unavailable::NoLeader { group: number });
                return out.push(Output::Answer(token, request.failure()(why)));
            }
        };
        let waiting = service.waiting();
        let mut cx = Context {
            now,
            uncommitted: &mut self.uncommitted_bytes,
            waiters_left,
            may_write: true,
            may_free: true,
            may_expire: self.health_state.clock.may_expire(),
            is_member,
            protocol,
            out,
        };
        if service.request(token, request, &mut cx) {
            self.dirty.insert(number);
        }
        if service.waiting() != waiting {
            self.aggregates.invalidate();
        }
    }

    /// Why a request is rejected before its service sees it, if it is.
    fn admit(&mut self, number: u32, request: &Request) -> Option<Unavailable> {
        let rejection = self.rejection(number).filter(|_| !self.accepts_without_quorum(number, request));
        match request {
            Request::Write { proposal }
            | Request::ChangeControl { proposal }
            | Request::ChangeTopology { proposal } => {
                self.pressure(proposal.record.len() as u64, proposal.makes_room).or(rejection)
            }
            Request::Pds { request: PdsRequest::Commit { entries, space, .. } } => {
                rejection.or_else(|| self.pds_pressure(entries, *space))
            }
            Request::Query(_) | Request::Locate { .. } | Request::ControlIndex {} | Request::Pds { .. } => rejection,
            Request::ConfirmLeader { .. } | Request::Pin { .. } | Request::Export { .. } => rejection,
            Request::Copies { .. } => rejection,
            Request::Queue { request, .. } => {
                let pressure = self.queue_pressure(request);
                match self.slots.get(&number) {
                    // The replica is about to be created, or is loading.
                    None | Some(Slot::Down(GroupState::Starting, _)) => Some(Unavailable::NoLeader { group: number }),
                    Some(_) => rejection.or(pressure),
                }
            }
        }
    }

    fn accepts_without_quorum(&self, number: u32, request: &Request) -> bool {
        let Some(service) = self.slots.get(&number).and_then(Slot::service) else { return false };
        self.failed.is_none() && service.partition().is_running() && service.accepts_without_quorum(request)
    }

    /// The spool replicas on this node: each spool's number, its queues, and whether the replica is the primary.
    pub fn spools(&self) -> impl Iterator<Item = (u32, &Machine, bool)> {
        self.slots.iter().filter_map(|(number, slot)| {
            let Slot::Queues(queues) = slot else { return None };
            Some((self.id_of(*number).as_spool()?, &queues.machine, queues.partition.rejection().is_none()))
        })
    }

    pub(super) fn loaded(
        &mut self,
        number: u32,
        result: Result<Vec<Found>, LookupError>,
        took_us: u64,
        now: Now,
        out: &mut Vec<Output<T>>,
    ) {
        self.loading.remove(&number);
        self.dirty.insert(number);
        if let Some(Slot::Streams(streams)) = self.slots.get_mut(&number)
            && streams.partition.is_running()
            && let Err(reason) = streams.end_load(result, took_us, now.monotonic)
        {
            self.stop(number, reason.to_string(), out);
        }
    }
}
