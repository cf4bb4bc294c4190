//! Forwards a queue request to the primary on another node.

use crate::api::Unavailable;
use crate::api::queue::QueueAnswer;
use crate::handle::{Handle, forward};
use crate::network::{CallError, CallId, Network};
use crate::threads::releases;
use highwater_cluster::version::{V4, V7, V8, V9};
use highwater_queue::format::{Version1, Version4, Version5, Version7};
use highwater_queue::{Error, Request};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// How long a cancelled receive waits for a response that crossed its cancellation.
const LATE_RESPONSE_WAIT: Duration = Duration::from_secs(5);

type Forwarded = Result<Result<QueueAnswer, Unavailable>, CallError>;

/// Sends a request in the newest format that the other node knows.
async fn send(network: Arc<Network>, call: CallId, spool: u32, queue: String, request: Request) -> Forwarded {
    let (node, _) = call;
    let version = network.transport.version(node).ok_or(CallError::NotSent)?;
    if version >= V9 {
        let request = forward::Request::QueueVersion7(spool, queue, Version7(request));
        return Ok(network.call_as(call, &request).await?.map(|Version7(answer)| answer));
    }
    if version >= V8 && !request.needs_version_6() {
        let request = forward::Request::QueueVersion5(spool, queue, Version5(request));
        return Ok(network.call_as(call, &request).await?.map(|Version5(answer)| answer));
    }
    // A request that needs version 6 needs version 5 too.
    if request.needs_version_5() || (version < V4 && !request.is_in_version_1()) {
        return Ok(Ok(QueueAnswer { result: Err(Error::UpgradeNeeded), durability: None, epoch: 0 }));
    }
    if version >= V7 {
        let request = forward::Request::QueueVersion4(spool, queue, Version4(request));
        return Ok(network.call_as(call, &request).await?.map(|Version4(answer)| answer));
    }
    if version >= V4 {
        return network.call_as(call, &forward::Request::Queue(spool, queue, request)).await;
    }
    let request = forward::Request::QueueVersion1(spool, queue, Version1(request));
    Ok(network.call_as(call, &request).await?.map(|Version1(answer)| answer))
}

/// If it is dropped before its response, it cancels the receive, and releases any messages that still arrive.
struct ForwardedReceive<'a> {
    network: &'a Arc<Network>,
    call: CallId,
    spool: u32,
    queue: &'a str,
    response: Option<Pin<Box<dyn Future<Output = Forwarded> + Send>>>,
}

impl Drop for ForwardedReceive<'_> {
    fn drop(&mut self) {
        let Some(response) = self.response.take() else { return };
        self.network.cancel(self.call);
        let network = Arc::clone(self.network);
        let release = network.new_call(self.call.0);
        let (spool, queue) = (self.spool, self.queue.to_owned());
        self.network.runtime.spawn(async move {
            let Ok(Ok(Ok(answer))) = tokio::time::timeout(LATE_RESPONSE_WAIT, response).await else { return };
            let leases = releases(&answer);
            if !leases.is_empty() {
                // If this fails, the leases expire.
                drop(send(network, release, spool, queue, Request::Settle(leases)).await);
            }
        });
    }
}

impl Handle {
    pub(super) async fn forward_to(&self, node: u64, spool: u32, queue: &str, request: Request) -> Forwarded {
        let network = self.forwarding().ok_or(CallError::NotSent)?;
        let call = network.new_call(node);
        let is_receive = matches!(request, Request::Receive(_));
        let response = send(Arc::clone(network), call, spool, queue.to_owned(), request);
        if !is_receive {
            return response.await;
        }
        let mut receive = ForwardedReceive { network, call, spool, queue, response: None };
        let result = receive.response.insert(Box::pin(response)).await;
        receive.response = None;
        result
    }
}
