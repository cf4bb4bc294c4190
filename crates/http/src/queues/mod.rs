//! The HTTP API of message queues. One table, in `endpoints`, drives routing, authorization and the OpenAPI document.
//!
//! Every queue belongs to a spool: a set of queues that is replicated as a unit, with one primary.

mod call;
#[cfg(test)]
mod description;
mod endpoints;
pub(crate) mod input;
mod leases;
mod manage;
mod messages;
mod openapi;
mod problem;
mod reply;
pub mod restore;
mod schedules;
mod spools;
mod tasks;
mod usage;

pub(crate) use call::{Call, Queues};
pub(crate) use leases::{deliver, releases};
pub use messages::parse_undone_header;
pub(crate) use messages::{attribute_text, body_text, store};
pub(crate) use problem::{Kind, Problem};

use crate::auth::{self, Authority, RequestHead};
use crate::core::headers;
use crate::core::paths::is_receive;
use crate::error::Error;
use crate::names;
use axum::body::Body;
use axum::http::{HeaderName, header};
use axum::response::Response;
use std::hash::{BuildHasher, RandomState};

const REQUEST_ID: HeaderName = HeaderName::from_static("request-id");
const SPOOL_EPOCH: HeaderName = HeaderName::from_static("spool-epoch");

/// Serves an authenticated request.
pub(crate) async fn dispatch(app: &Queues, head: &RequestHead, body: Body) -> Response {
    if head.uri.path() == "/openapi.json" {
        return finish(head, openapi::serve(&head.method));
    }
    route(app, head, body).await.unwrap_or_else(|problem| finish(head, Err(problem)))
}

/// The response to a request that a shared layer rejected.
pub(crate) fn rejection(head: &RequestHead, error: Error) -> Response {
    finish(head, Err(error.into()))
}

async fn route(app: &Queues, head: &RequestHead, body: Body) -> Result<Response, Problem> {
    let (endpoint, parameters) = endpoints::find(&head.method, head.uri.path())?;
    let mut call = match Call::new(app, head, parameters) {
        Err(problem) if problem.kind == Kind::AccountNotFound => {
            app.context.confirm_view(&Authority::of(head)?.view).await?;
            return Err(problem);
        }
        call => call?,
    };
    call.require(endpoint.scopes)?;
    if endpoint.path.starts_with("/v1/queues/") {
        call.require_name(call.name)?;
    }
    let authority = call.authority;
    let served = async {
        let mut result = endpoint.serve(&mut call, body).await;
        if let Err(problem) = &mut result
            && problem.kind == Kind::NoPrimary
        {
            Box::pin(call.blame_majority(problem)).await;
        }
        let mut response = finish(head, result);
        if let Some(epoch) = call.epoch {
            headers::set_number(response.headers_mut(), SPOOL_EPOCH, epoch);
        }
        if let Some(durability) = call.durability.filter(|_| response.status().is_success()) {
            headers::durability(response.headers_mut(), durability);
        }
        Ok::<_, Error>(response)
    };
    if !is_receive(endpoint.path) {
        return Ok(served.await?);
    }
    // Dropping a receive releases its leases.
    tokio::select! {
        biased;
        response = Box::pin(auth::guarded(&app.context.service, authority, served)) => Ok(response?),
        () = app.context.closing.wait() => Err(Problem::new(Kind::Draining, "this node is shutting down")),
    }
}

fn finish(head: &RequestHead, result: Result<Response, Problem>) -> Response {
    let given =
        headers::get_rare(&head.headers, &REQUEST_ID).filter(|id| (1..=128).contains(&id.len()) && id.to_str().is_ok());
    let id = given.cloned().unwrap_or_else(|| headers::decimal(RandomState::new().hash_one(())));
    let mut response =
        result.unwrap_or_else(|problem| problem.render(head.uri.path(), id.to_str().unwrap_or_default()));
    response.headers_mut().insert(REQUEST_ID, id);
    response.headers_mut().insert(header::CACHE_CONTROL, names::NO_STORE);
    response
}
