//! `highwater queue` and `highwater spool`: commands for message queues, and for the spools that store and replicate
//! them.

pub mod arguments;
mod mistakes;
mod print;
mod send;
mod slots;
pub mod spool;
mod task;
mod work;

use crate::exit::{self, Status};
use crate::{output, response, setup};
use anyhow::{Result, ensure};
use arguments::{Connection, QueueCommand as Command};
use clap::Subcommand;
use highwater_api::messages::MessagePage;
use highwater_api::problem::Kind;
use highwater_api::queues::QueuePage;
use highwater_client::queue::{Method, QueueError, Queues, Receive, Settle, path, segment};
use highwater_client::{Client, Options};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;

impl<C: Subcommand> Connection<C> {
    pub fn run(self, run: fn(C, &Queues, bool) -> Result<()>) -> Result<()> {
        setup::check_url(&self.url)?;
        self.inner.run(|command, nodes| {
            let mut queues =
                Queues::new(Client::new(Options::from_environment())?.with_nodes(nodes.clone()), &self.url);
            queues.account = self.account;
            run(command, &queues, self.json).or_else(|error| {
                setup::check(queues.client(), &self.url)?;
                Err(with_status(error, &self.url))
            })
        })
    }
}

fn with_status(error: anyhow::Error, url: &str) -> anyhow::Error {
    match error.downcast_ref() {
        Some(QueueError::NotSent(_)) => exit::with(Status::Later, format!("{error:#}; {}", setup::NO_RESPONSE)),
        Some(QueueError::Rejected(problem)) => {
            let status = match problem.status {
                400 | 413 | 422 => Status::Wrong,
                404 => Status::NotFound,
                429 | 503 | 507 => Status::Later,
                _ => Status::Failed,
            };
            let advice = if problem.code == Kind::PlanLimit.name() { "" } else { setup::advice(url, problem.status) };
            exit::with(status, format!("{error:#}{advice}"))
        }
        // Not `Later`, which tells scripts that nothing was done.
        Some(QueueError::Unconfirmed(_)) | None => error,
    }
}

/// Creates a queue. The server overwrites the `retakeSeconds` of an existing one, which the user may not expect.
fn create(queues: &Queues, name: &str, settings: &Value) -> Result<Value> {
    let target = path(name, "");
    let requested = settings["retakeSeconds"].as_u64();
    // The queue may be new, and any other error is for the creation to report.
    let existing = requested.and_then(|_| queues.get(&target).ok());
    let previous = existing.map(|queue| queue["retakeSeconds"].as_u64().unwrap_or(0));
    let created = queues.request(Method::PUT, &target, settings)?;
    if let (Some(previous), Some(requested)) = (previous, requested)
        && previous != requested
    {
        eprintln!(
            "highwater: warning: the queue {name} already existed, and this changed its retakeSeconds from {previous} to \
             {requested}. To keep an existing queue's value, leave out --retake-seconds"
        );
    }
    Ok(created)
}

pub fn run(command: Command, queues: &Queues, json: bool) -> Result<()> {
    let request = |method, name: &str, rest: &str, body| queues.request(method, &path(name, rest), &body);
    let settle = |name: &str, lease: String, how| {
        mistakes::check_lease(name, &lease)?;
        ensure!(queues.settle(name, &[lease], &how)? == [true], "stale_token: the lease has ended");
        Ok(Value::Null)
    };
    let result = match command {
        Command::Create { name, spool, ordered, settings } => {
            let mut body = json!(settings);
            // What is left out may have any value in an existing queue.
            body["spool"] = spool.into();
            body["ordered"] = ordered.then_some(true).into();
            create(queues, &name, &body)?
        }
        Command::Set { name, settings } => request(Method::PATCH, &name, "", json!(settings))?,
        Command::Show { name } => queues.get(&path(&name, ""))?,
        Command::Delete { name } => request(Method::DELETE, &name, "", Value::Null)?,
        Command::List { prefix } => {
            let target = format!("/v1/queues?prefix={}", segment(&prefix.unwrap_or_default()));
            let all = pages(queues, &target, "queues", usize::MAX, |page: QueuePage| page.cursor)?;
            return response::print(&all, json, |all: QueuePage| print::queues(all.queues));
        }
        Command::Send(send) => return send::run(send, queues, json),
        Command::Work(work) => return work::run(&work, queues),
        Command::Receive { name, max, wait_seconds, lease } => {
            let receive =
                Receive { max: Some(max), wait_seconds, lease_seconds: lease.lease_seconds, groups: lease.group };
            let messages = queues.receive(&name, &receive)?;
            return if json { output::json(&json!({ "messages": messages })) } else { print::received(&messages) };
        }
        Command::Ack { name, lease } => settle(&name, lease, Settle::Ack)?,
        Command::Nack { name, lease, delay_seconds, reason } => {
            settle(&name, lease, Settle::Nack { delay_seconds, reason })?
        }
        Command::Release { name, lease } => settle(&name, lease, Settle::Release)?,
        Command::Snooze { name, lease, seconds } => {
            mistakes::check_lease(&name, &lease)?;
            ensure!(queues.snooze(&name, &[lease], seconds)? == [true], "stale_token: the lease has ended");
            Value::Null
        }
        Command::Extend { name, lease, seconds } => settle(&name, lease, Settle::Extend { lease_seconds: seconds })?,
        Command::DeadLetter { name, lease, reason } => settle(&name, lease, Settle::DeadLetter { reason })?,
        Command::Browse { name, state, limit } => {
            let target = path(&name, "/messages?") + &state.map(|state| format!("state={state}")).unwrap_or_default();
            let all = pages(queues, &target, "messages", limit, |page: MessagePage| page.cursor)?;
            return response::print(&all, json, |all: MessagePage| print::messages(&all.messages));
        }
        Command::DeleteMessage { name, id } => request(Method::DELETE, &name, &format!("/messages/{id}"), Value::Null)?,
        Command::Purge { name, clear_dedup } => {
            request(Method::POST, &name, "/purge", json!({"clearDedup": clear_dedup}))?
        }
        Command::Pause { name } => request(Method::POST, &name, "/pause", json!({}))?,
        Command::Resume { name } => request(Method::POST, &name, "/resume", json!({}))?,
        Command::Schedule(given) => {
            let mut body = json!({
                "cron": given.cron, "timeZone": given.time_zone, "body": given.body, "group": given.group,
                "priority": given.priority, "ttlSeconds": given.ttl_seconds, "attributes": BTreeMap::from_iter(given.attribute),
            });
            if let Some(key) = given.unique_key {
                body["uniqueKey"] = key.into();
            }
            request(Method::PUT, &given.name, &format!("/schedules/{}", segment(&given.schedule)), body)?
        }
        Command::Schedules { name } => {
            let listed = queues.get(&path(&name, "/schedules"))?;
            return response::print(&listed, json, print::schedules);
        }
        Command::Unschedule { name, schedule } => {
            request(Method::DELETE, &name, &format!("/schedules/{}", segment(&schedule)), Value::Null)?
        }
        Command::Redrive { name, id, to, max, rate_per_second } => {
            let mut body = json!({"to": to, "max": max, "ratePerSecond": rate_per_second});
            // A server of release 0.1.0 rejects fields that it does not know.
            if !id.is_empty() {
                body["ids"] = id.iter().map(u64::to_string).collect();
            }
            return task::follow(queues, request(Method::POST, &name, "/redrive", body)?, json);
        }
        Command::Move { name, spool, linked } => {
            let body = if linked { json!({"spool": spool, "linked": true}) } else { json!({"spool": spool}) };
            let task = request(Method::POST, &name, "/move", body);
            let task = task.map_err(|error| mistakes::explain_swap(error, queues, Some(spool.as_ref())))?;
            return task::follow(queues, task, json);
        }
        Command::Tasks { name } => {
            let listed = queues.get(&path(&name, "/tasks"))?;
            return response::print(&listed, json, print::tasks);
        }
        Command::Task { id, cancel } => {
            let method = if cancel { Method::DELETE } else { Method::GET };
            queues.request(method, &format!("/v1/tasks/{}", segment(&id)), &Value::Null)?
        }
    };
    print::fields(&result, json)
}

/// Joins the lists named `field` into one page, and keeps their items as they came.
fn pages<P: DeserializeOwned>(
    queues: &Queues,
    target: &str,
    field: &str,
    limit: usize,
    cursor_of: fn(P) -> Option<String>,
) -> Result<Value> {
    let mut all = Vec::new();
    let mut cursor = Some(String::new());
    while let Some(from) = cursor.filter(|_| all.len() < limit) {
        let page = queues.get(&format!("{target}&limit={}{from}", (limit - all.len()).min(100)))?;
        all.extend(page[field].as_array().into_iter().flatten().cloned());
        cursor = cursor_of(response::parse(&page)?).map(|next| format!("&cursor={}", segment(&next)));
    }
    Ok(json!({ field: all }))
}
