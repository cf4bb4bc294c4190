//! The SQS actions that create, list, change and delete queues.

use super::attributes;
use super::error::{ErrorCode, SqsError};
use super::identifiers::queue_url;
use super::request::{Page, QueueOperation};
use crate::queues::Call;
use highwater_node::handle::queues::DEFAULT_SPOOL;
use highwater_queue::api::{Description, Manage};
use highwater_queue::{Request, Response, Setting, Settings};
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(super) async fn run(call: &mut Call<'_>, operation: QueueOperation, region: &str) -> Result<Value, SqsError> {
    match operation {
        QueueOperation::Create { changes, tags } => {
            create(call, changes).await?;
            if let Some(tags) = tags {
                call.run(tags).await?;
            }
            Ok(json!({ "QueueUrl": queue_url(call.head, call.name) }))
        }
        QueueOperation::Delete => delete(call).await,
        QueueOperation::GetUrl => {
            call.node.find_queue(call.account, call.name).await?;
            Ok(json!({ "QueueUrl": queue_url(call.head, call.name) }))
        }
        QueueOperation::List { prefix, page } => {
            let queues = call.listed_queues().await?;
            Ok(list(call, queues.keys().filter(|name| name.starts_with(&prefix)), &page, "QueueUrls"))
        }
        QueueOperation::ListSources(page) => {
            let sources = dead_letter_sources(call).await?;
            let mut output = list(call, sources.iter(), &page, "queueUrls");
            // Unlike `QueueUrls`, this member is required.
            if output["queueUrls"].is_null() {
                output["queueUrls"] = json!([]);
            }
            Ok(output)
        }
        QueueOperation::GetAttributes(names) => {
            let queue = describe(call).await?;
            let attributes = attributes::describe(&queue, &names, region)?;
            Ok(if attributes.is_empty() { json!({}) } else { json!({ "Attributes": attributes }) })
        }
        QueueOperation::SetAttributes(changes) => {
            check_dead_letter_queue(call, &changes)?;
            let changes = for_cluster(call, changes);
            call.run(Request::Manage(Manage::Patch(changes))).await?;
            Ok(json!({}))
        }
        QueueOperation::ListTags => match call.run(Request::Tags).await? {
            Response::Tags(mut tags) => {
                // It is a setting. A tool that manages tags would remove it.
                tags.remove(highwater_queue::retake::TAG);
                Ok(if tags.is_empty() { json!({}) } else { json!({ "Tags": tags }) })
            }
            _ => Err(SqsError::unexpected()),
        },
        QueueOperation::Change(request) => {
            call.run(request).await?;
            Ok(json!({}))
        }
    }
}

async fn describe(call: &mut Call<'_>) -> Result<Box<Description>, SqsError> {
    match call.run(Request::Describe).await? {
        Response::Queue(queue, _) => Ok(queue),
        _ => Err(SqsError::unexpected()),
    }
}

fn check_dead_letter_queue(call: &Call<'_>, changes: &[Setting]) -> Result<(), SqsError> {
    for change in changes {
        if let Setting::DeadLetter(Some(target)) = change {
            call.require_name(target)?;
        }
    }
    Ok(())
}

/// During a rolling upgrade, the attributes that have no effect cannot be stored yet.
fn for_cluster(call: &Call<'_>, mut changes: Vec<Setting>) -> Vec<Setting> {
    changes.retain(|change| !change.needs_version_5() || call.node.supports_queue_format_5());
    changes
}

fn with_changes(mut settings: Settings, changes: Vec<Setting>) -> Settings {
    for change in changes {
        settings.set(change);
    }
    settings
}

/// Creates a queue. If it exists, only the attributes that were given must match.
async fn create(call: &mut Call<'_>, changes: Vec<Setting>) -> Result<(), SqsError> {
    check_dead_letter_queue(call, &changes)?;
    match describe(call).await {
        Ok(queue) => {
            // An earlier release accepted the attributes that have no effect, and did not store them.
            let (echoed, compared): (Vec<_>, Vec<_>) =
                for_cluster(call, changes).into_iter().partition(Setting::needs_version_5);
            if with_changes(queue.settings.clone(), compared) == queue.settings {
                if with_changes(queue.settings.clone(), echoed.clone()) != queue.settings {
                    call.run(Request::Manage(Manage::Patch(echoed))).await?;
                }
                return Ok(());
            }
            Err(SqsError::new(ErrorCode::QueueNameExists, "the queue already exists with other attributes"))
        }
        Err(error) if error.code == ErrorCode::QueueDoesNotExist => {
            let settings = with_changes(attributes::default_settings(call.name), for_cluster(call, changes));
            call.node.put_queue(call.account, call.name, DEFAULT_SPOOL, settings, call.wait()).await?;
            Ok(())
        }
        Err(error) => Err(error),
    }
}

async fn dead_letter_sources(call: &mut Call<'_>) -> Result<BTreeSet<String>, SqsError> {
    let Response::Queues(queues) = call.run(Request::List).await? else { return Err(SqsError::unexpected()) };
    let sources = queues.into_iter().filter(|queue| queue.settings.dead_letter.as_deref() == Some(call.name));
    Ok(sources.map(|queue| queue.name).collect())
}

/// SQS lets a dead-letter queue be deleted, so its sources lose their redrive policy first.
async fn delete(call: &mut Call<'_>) -> Result<Value, SqsError> {
    let sources = dead_letter_sources(call).await?;
    if !sources.iter().all(|source| call.covers(source)) {
        let message = "this is the dead-letter queue of a queue that the key's prefixes do not cover";
        return Err(SqsError::new(ErrorCode::AccessDenied, message));
    }
    let detach = Request::Manage(Manage::Patch(attributes::no_redrive_policy()));
    for source in &sources {
        call.node.queue(call.account, source, &detach, call.wait()).await?;
    }
    call.delete_queue().await?;
    Ok(json!({}))
}

/// A page of the URLs of those sorted names that the key covers.
fn list<'a>(call: &Call<'_>, names: impl Iterator<Item = &'a String>, page: &Page, member: &str) -> Value {
    let mut names = names.filter(|name| **name >= page.from && call.covers(name));
    let urls = Vec::from_iter(names.by_ref().take(page.limit).map(|name| queue_url(call.head, name)));
    let mut output = json!({});
    if !urls.is_empty() {
        output[member] = urls.into();
    }
    if let Some(next) = names.next().filter(|_| page.wants_token) {
        output["NextToken"] = next.as_str().into();
    }
    output
}
