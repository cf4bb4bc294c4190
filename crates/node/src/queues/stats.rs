//! Statistics of many spools at once.

use crate::handle::Handle;
use highwater_queue::api::Description;
use highwater_queue::{Request, Response};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(1);

impl Handle {
    /// The queues of these spools, by spool and name. Leaves out a spool whose primary is missing or silent.
    pub async fn describe_queues(&self, spools: BTreeSet<u32>) -> BTreeMap<u32, BTreeMap<String, Description>> {
        let (routes, mut calls) = (self.routes(), JoinSet::new());
        for spool in spools.into_iter().filter(|spool| routes.leaders.contains_key(&(self.groups() + spool))) {
            let handle = self.clone();
            calls.spawn(async move {
                let served = tokio::time::timeout(TIMEOUT, handle.in_spool(spool, "", &Request::List, TIMEOUT)).await;
                let Response::Queues(queues) = served.ok()?.ok()?.response else { return None };
                Some((spool, queues.into_iter().map(|queue| (queue.name.clone(), queue)).collect()))
            });
        }
        calls.join_all().await.into_iter().flatten().collect()
    }
}
