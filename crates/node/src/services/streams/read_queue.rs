//! The reads that wait until the leader has confirmed its term.

use crate::api::{ReadRequest, Unavailable};
use crate::runtime::input::Output;
use crate::runtime::request::Query;
use highwater_stream::ReadFrom;
use std::collections::BTreeMap;

/// A query and its reply handle.
pub(crate) struct PendingRead<T> {
    pub token: T,
    pub query: Query,
}

impl<T> PendingRead<T> {
    pub fn reject(self, why: Unavailable) -> Output<T> {
        let answer = self.query.failure()(why);
        Output::Answer(self.token, answer)
    }
}

/// A group's pending reads.
pub(super) struct Reads<T> {
    /// Received since the last turn.
    pub pending: Vec<PendingRead<T>>,
    /// Waiting for their confirmation, by its context.
    pub(super) confirming: BTreeMap<u64, Vec<PendingRead<T>>>,
    /// Confirmed, and waiting for an entry to be applied.
    pub(super) confirmed: Vec<(u64, Vec<PendingRead<T>>)>,
}

impl<T> Reads<T> {
    pub fn new() -> Self {
        Self { pending: Vec::new(), confirming: BTreeMap::new(), confirmed: Vec::new() }
    }

    pub fn take_all(&mut self) -> Vec<PendingRead<T>> {
        let mut all = std::mem::take(&mut self.pending);
        all.extend(std::mem::take(&mut self.confirming).into_values().flatten());
        all.extend(std::mem::take(&mut self.confirmed).into_iter().flat_map(|(_, reads)| reads));
        all
    }
}

/// Whether a read may be served from local state, without a leadership confirmation.
pub(crate) fn is_local(request: &ReadRequest) -> bool {
    !request.leader && request.wait_ms.is_none() && request.from != ReadFrom::Now
}
