//! The table of queue API endpoints, with each one's method, path, scopes, handler and schemas, and the lookup that
//! routes a request.

use super::call::Call;
#[cfg(test)]
use super::description::{Description, schemas};
use super::input::{self, Empty};
use super::problem::{Kind, Problem};
use super::reply::Json;
use super::{leases, manage, messages, restore, schedules, spools, tasks, usage};
use crate::core::paths::split_before;
use crate::error::{Code, Error};
use axum::body::Body;
use axum::http::{Method, header};
use axum::response::Response;
use bytes::Bytes;
use highwater_api as api;
use highwater_control::Scope;
use std::pin::Pin;

type Handler =
    for<'a> fn(&'a mut Call<'_>, Bytes) -> Pin<Box<dyn Future<Output = Result<Response, Problem>> + Send + 'a>>;

pub(super) struct Endpoint {
    pub method: &'static str,
    pub path: &'static str,
    /// The key needs any one of these scopes.
    pub scopes: &'static [Scope],
    handler: Handler,
    #[cfg(test)]
    pub description: Description,
}

/// Parses the query of a GET or DELETE, and otherwise the body. Only the parser that an endpoint needs is compiled.
macro_rules! input {
    (GET $call:ident $body:ident) => {
        $call.query()
    };
    (DELETE $call:ident $body:ident) => {
        $call.query()
    };
    ($method:ident $call:ident $body:ident) => {
        input::json(&$body)
    };
}

macro_rules! endpoints {
    ($(#[doc = $summary:literal] $method:ident $path:literal [$($scope:ident)+]
        $module:ident::$handler:ident($input:ty) -> $output:ty, $($status:literal)+;)+) => {
        /// Searched in order, so the busiest come first.
        pub(super) static ENDPOINTS: &[Endpoint] = &[$(Endpoint {
            method: stringify!($method),
            path: $path,
            scopes: &[$(Scope::$scope),+],
            handler: |call, body| Box::pin(async move {
                let input: $input = input!($method call body)?;
                // The handler may wait for long, and needs only the parsed input.
                drop(body);
                $module::$handler(call, input).await.map(Json::<$output>::into_response)
            }),
            #[cfg(test)]
            description: Description {
                id: stringify!($handler),
                summary: $summary,
                input: schemas::<$input>,
                output: schemas::<$output>,
                statuses: &[$($status),+],
            },
        }),+];
    };
}

endpoints! {
    /// Send a message. A duplicate returns 200.
    POST "/v1/queues/{queue}/messages" [Send] messages::send(messages::NewMessage) -> api::messages::Sent, 201 200;
    /// Lease messages, optionally waiting for the first.
    POST "/v1/queues/{queue}/receive" [Receive] leases::receive(leases::Receive) -> leases::Received, 200;
    /// Delete a leased message.
    POST "/v1/queues/{queue}/ack" [Receive] leases::ack(leases::Lease) -> Empty, 204;
    /// Send up to 100 messages atomically.
    POST "/v1/queues/{queue}/messages/batch" [Send] messages::send_batch(messages::NewBatch) -> api::messages::SentBatch, 201;
    /// Settle up to 100 leases, each with its own result.
    POST "/v1/queues/{queue}/settle" [Receive] leases::settle(leases::Operations) -> api::messages::Settled, 200;
    /// Count a failed attempt and deliver the message again.
    POST "/v1/queues/{queue}/nack" [Receive] leases::nack(leases::Nack) -> Empty, 204;
    /// Return a message without counting an attempt.
    POST "/v1/queues/{queue}/release" [Receive] leases::release(leases::Lease) -> Empty, 204;
    /// Deliver a message again after a delay, without counting an attempt.
    POST "/v1/queues/{queue}/snooze" [Receive] leases::snooze(leases::Snooze) -> Empty, 204;
    /// Set a new end for a lease.
    POST "/v1/queues/{queue}/extend" [Receive] leases::extend(leases::Extend) -> api::messages::Extended, 200;
    /// Lease a running message again after a change of primary, within the queue's `retakeSeconds`.
    POST "/v1/queues/{queue}/retake" [Receive] leases::retake(leases::Retake) -> api::messages::Extended, 200;
    /// Give up on a leased message.
    POST "/v1/queues/{queue}/dead-letter" [Receive] leases::dead_letter(leases::DeadLetter) -> Empty, 204;
    /// Store up to 100 messages of a backup atomically, with their times and senders. Also needs the scope send.
    POST "/v1/queues/{queue}/messages/restore" [Manage] restore::restore_messages(restore::RestoredBatch) -> api::messages::SentBatch, 201;
    /// List messages without leasing them.
    GET "/v1/queues/{queue}/messages" [Receive Manage] messages::browse(messages::Browse) -> api::messages::MessagePage, 200;
    /// Read one message without leasing it.
    GET "/v1/queues/{queue}/messages/{id}" [Receive Manage] messages::peek(Empty) -> api::messages::Message, 200;
    /// Delete one message.
    DELETE "/v1/queues/{queue}/messages/{id}" [Manage] messages::delete_message(Empty) -> Empty, 204;
    /// List queues by name.
    GET "/v1/queues" [Send Receive Manage] manage::list_queues(manage::List) -> api::queues::QueuePage, 200;
    /// Create a queue. Returns 200 if it exists and has the settings that are given.
    PUT "/v1/queues/{queue}" [Manage] manage::create_queue(manage::QueueSettings) -> manage::QueueDetails, 201 200;
    /// Read a queue's settings and statistics.
    GET "/v1/queues/{queue}" [Send Receive Manage] manage::get_queue(Empty) -> manage::QueueDetails, 200;
    /// Change settings.
    PATCH "/v1/queues/{queue}" [Manage] manage::update_queue(manage::QueueSettings) -> manage::QueueDetails, 200;
    /// Set what only SQS requests use, and add tags.
    PUT "/v1/queues/{queue}/sqs" [Manage] restore::put_sqs_settings(restore::SqsQueue) -> Empty, 204;
    /// Delete a queue and its messages.
    DELETE "/v1/queues/{queue}" [Manage] manage::delete_queue(Empty) -> Empty, 204;
    /// Read a queue's statistics.
    GET "/v1/queues/{queue}/stats" [Send Receive Manage] manage::stats(Empty) -> api::queues::Stats, 200;
    /// Delete all messages, including leased ones.
    POST "/v1/queues/{queue}/purge" [Manage] manage::purge(manage::Purge) -> api::queues::Purged, 200;
    /// Stop delivering messages. Sends and settles go on.
    POST "/v1/queues/{queue}/pause" [Manage] manage::pause(Empty) -> api::queues::Queue, 200;
    /// Deliver messages again.
    POST "/v1/queues/{queue}/resume" [Manage] manage::resume(Empty) -> api::queues::Queue, 200;
    /// List a queue's schedules.
    GET "/v1/queues/{queue}/schedules" [Manage] schedules::list_schedules(Empty) -> api::messages::Schedules, 200;
    /// Send a message at each tick of a cron expression. Also needs the scope send.
    PUT "/v1/queues/{queue}/schedules/{name}" [Manage] schedules::put_schedule(schedules::NewSchedule) -> api::messages::Schedule, 201 200;
    /// Read a schedule and its next tick.
    GET "/v1/queues/{queue}/schedules/{name}" [Manage] schedules::get_schedule(Empty) -> api::messages::Schedule, 200;
    /// Delete a schedule.
    DELETE "/v1/queues/{queue}/schedules/{name}" [Manage] schedules::delete_schedule(Empty) -> Empty, 204;
    /// Make dead messages deliverable again.
    POST "/v1/queues/{queue}/redrive" [Manage] tasks::redrive(tasks::Redrive) -> api::queues::Task, 202;
    /// Move a queue to another spool while it is in use.
    POST "/v1/queues/{queue}/move" [Manage] tasks::move_queue(tasks::Move) -> api::queues::Task, 202;
    /// List a queue's recent redrives and moves.
    GET "/v1/queues/{queue}/tasks" [Manage] tasks::list_tasks(Empty) -> api::queues::Tasks, 200;
    /// Read the progress of a redrive or a move.
    GET "/v1/tasks/{id}" [Manage] tasks::get_task(Empty) -> api::queues::Task, 200;
    /// Cancel a redrive or a move.
    DELETE "/v1/tasks/{id}" [Manage] tasks::cancel_task(Empty) -> api::queues::Task, 200;
    /// List spools.
    GET "/v1/spools" [Send Receive Manage] spools::list_spools(Empty) -> api::spools::Spools, 200;
    /// Create a spool.
    POST "/v1/spools" [Manage] spools::create_spool(spools::NewSpool) -> api::spools::Spool, 201;
    /// Read a spool's state, copies and elections.
    GET "/v1/spools/{spool}" [Send Receive Manage] spools::get_spool(Empty) -> api::spools::Spool, 200;
    /// Returns 409 for `numReplicas` or `numSync`: a spool cannot change them.
    PATCH "/v1/spools/{spool}" [Manage] spools::update_spool(spools::SpoolPatch) -> api::spools::Spool, 200;
    /// Delete a spool that has no queues.
    DELETE "/v1/spools/{spool}" [Manage] spools::delete_spool(Empty) -> Empty, 204;
    /// Make another copy the primary, without loss.
    POST "/v1/admin/spools/{spool}/handover" [Admin] spools::handover(spools::Target) -> api::spools::Spool, 202;
    /// Elect a primary from the copies that remain, accepting loss.
    POST "/v1/admin/spools/{spool}/promote" [Admin] spools::promote(spools::Promote) -> api::spools::Spool, 202;
    /// Move a copy to another node.
    POST "/v1/admin/spools/{spool}/copies/{node}/replace" [Admin] spools::replace_copy(spools::Target) -> api::spools::Spool, 202;
    /// Read the limits of the server and of the account's plan.
    GET "/v1/limits" [Send Receive Manage] usage::limits(Empty) -> api::usage::Limits, 200;
    /// Read what the account uses.
    GET "/v1/usage" [Send Receive Manage] usage::usage(Empty) -> api::usage::Usage, 200;
}

impl Endpoint {
    /// Reads the body and calls the handler. Reading is outside the macro, so that it is compiled once.
    pub async fn serve(&self, call: &mut Call<'_>, body: Body) -> Result<Response, Problem> {
        let bytes = if matches!(self.method, "GET" | "DELETE") {
            // Dropping the body lets the connection drain it.
            drop(body);
            Bytes::new()
        } else {
            call.read_body(body).await?
        };
        (self.handler)(call, bytes).await
    }

    /// The parameters of a matching path. No valid name or ID needs percent-encoding.
    fn parameters<'a>(&self, path: &'a str) -> Option<[&'a str; 2]> {
        let mut found = [""; 2];
        let (mut template, mut rest) = (self.path, path);
        for parameter in &mut found {
            let (literal, placeholder) = split_before(template, b'{');
            if placeholder.is_empty() {
                break;
            }
            rest = rest.strip_prefix(literal)?;
            (*parameter, rest) = split_before(rest, b'/');
            if parameter.is_empty() {
                return None;
            }
            template = split_before(placeholder, b'/').1;
        }
        (template == rest).then_some(found)
    }
}

pub(super) fn find<'a>(method: &Method, path: &'a str) -> Result<(&'static Endpoint, [&'a str; 2]), Problem> {
    let matched = ENDPOINTS.iter().find_map(|endpoint| Some((endpoint.path, endpoint.parameters(path)?)));
    let (template, parameters) =
        matched.ok_or_else(|| Problem::new(Kind::NotFound, "unknown path; see /openapi.json"))?;
    let candidates = || ENDPOINTS.iter().filter(|endpoint| endpoint.path == template);
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    let endpoint = candidates().find(|endpoint| endpoint.method == method).ok_or_else(|| {
        let allow = Vec::from_iter(candidates().map(|endpoint| endpoint.method)).join(", ");
        Error::new(Code::MethodNotAllowed, format!("method not allowed; use {allow}")).with(header::ALLOW, allow)
    })?;
    Ok((endpoint, parameters))
}
