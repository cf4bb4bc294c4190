//! Parses and validates an SQS JSON request into an operation on one queue.

use super::action::Action;
use super::attributes;
use super::error::{ErrorCode, SqsError};
use super::identifiers::{ReceiptHandle, is_fifo, queue_in_arn, queue_in_url};
use super::message::{NewMessage, check_label, in_range};
use crate::queues::input;
use highwater_queue::api::{Manage, Settle};
use highwater_queue::limits::{LEASE_SECONDS_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX, WAIT_SECONDS_MAX};
use highwater_queue::{Message, Request, Setting};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The limit on the entries of a batch, and on the messages of a receive.
const BATCH_MAX: usize = 10;
const ENTRY_ID_BYTES_MAX: usize = 80;
const PAGE_MAX: u64 = 1_000;

/// How long the response to a failed receive is delayed if the request has no `WaitTimeSeconds`. The queue's default
/// wait is unknown then.
pub(super) const DEFAULT_ERROR_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Parsed {
    /// Empty for `ListQueues`.
    pub queue: String,
    pub operation: Operation,
}

/// The entries of a batch, by their IDs. An invalid one fails alone.
pub(super) type Entries<T> = Vec<(String, Result<T, SqsError>)>;

/// A deletion or a visibility change.
pub(super) type Settlement = (ReceiptHandle, Settle);

pub(super) enum Operation {
    Send(Box<Message>),
    SendBatch(Entries<Message>),
    Receive(Receive),
    /// As in SQS, a missing queue is reported before an invalid handle.
    Settle(Result<Settlement, SqsError>),
    SettleBatch(Entries<Settlement>),
    Manage(QueueOperation),
    Task(TaskOperation),
}

pub(super) enum QueueOperation {
    Create {
        changes: Vec<Setting>,
        tags: Option<Request>,
    },
    Delete,
    GetUrl,
    List {
        prefix: String,
        page: Page,
    },
    ListSources(Page),
    GetAttributes(Vec<String>),
    SetAttributes(Vec<Setting>),
    ListTags,
    /// A purge or a change of tags, which has no output.
    Change(Request),
}

pub(super) enum TaskOperation {
    Start { to: Option<String>, rate: Option<u64> },
    Cancel { handle: String },
    List { limit: usize },
}

pub(super) struct Page {
    /// The first name to consider.
    pub from: String,
    pub limit: usize,
    /// SQS returns a `NextToken` only to a caller who sets `MaxResults`.
    pub wants_token: bool,
}

pub(super) struct Receive {
    pub max: usize,
    pub wait_seconds: Option<u64>,
    pub visibility_seconds: Option<u64>,
    pub attempt_id: Option<String>,
    pub system_attribute_names: Vec<String>,
    pub attribute_names: Vec<String>,
}

impl Receive {
    pub fn wait_after_error(&self) -> Duration {
        self.wait_seconds.map_or(DEFAULT_ERROR_DELAY, Duration::from_secs)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NewBatch {
    queue_url: Option<String>,
    #[serde(default, deserialize_with = "input::batch")]
    entries: Vec<NewMessage>,
}

/// The parameters of all actions but sends. As in SQS, those that an action does not take are ignored.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Parameters {
    queue_url: Option<String>,
    queue_name: Option<String>,
    queue_name_prefix: Option<String>,
    attributes: Option<BTreeMap<String, String>>,
    attribute_names: Option<Vec<String>>,
    /// `CreateQueue` spells it in lower case.
    #[serde(alias = "tags")]
    tags: Option<BTreeMap<String, String>>,
    tag_keys: Option<Vec<String>>,
    max_results: Option<i64>,
    next_token: Option<String>,
    max_number_of_messages: Option<i64>,
    wait_time_seconds: Option<i64>,
    visibility_timeout: Option<i64>,
    receive_request_attempt_id: Option<String>,
    message_attribute_names: Option<Vec<String>>,
    message_system_attribute_names: Option<Vec<String>>,
    receipt_handle: Option<String>,
    #[serde(default, deserialize_with = "input::batch")]
    entries: Vec<HandleEntry>,
    source_arn: Option<String>,
    destination_arn: Option<String>,
    max_number_of_messages_per_second: Option<i64>,
    task_handle: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HandleEntry {
    id: Option<String>,
    receipt_handle: Option<String>,
    visibility_timeout: Option<i64>,
}

fn required<T>(name: &str, value: Option<T>) -> Result<T, SqsError> {
    value.ok_or_else(|| SqsError::missing(name))
}

fn is_identifier(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}

/// The queue of `QueueUrl`, or else of the request's path.
fn addressed_queue(url: Option<&str>, path: &str) -> Result<String, SqsError> {
    let url = url.or((path != "/").then_some(path));
    Ok(queue_in_url(required("QueueUrl", url)?).to_owned())
}

/// Checks the number of a batch's entries, and returns their IDs.
fn entry_ids<'a>(ids: impl ExactSizeIterator<Item = Option<&'a str>>) -> Result<Vec<String>, SqsError> {
    if ids.len() == 0 {
        return Err(SqsError::new(ErrorCode::EmptyBatchRequest, "a batch must have at least one entry"));
    }
    if ids.len() > BATCH_MAX {
        let message = format!("a batch has at most {BATCH_MAX} entries, and this one has {}", ids.len());
        return Err(SqsError::new(ErrorCode::TooManyEntriesInBatchRequest, message));
    }
    let ids = Vec::from_iter(ids.map(|id| id.unwrap_or_default().to_owned()));
    let mut seen = BTreeSet::new();
    for id in &ids {
        if id.len() > ENTRY_ID_BYTES_MAX || !is_identifier(id) {
            let message = format!("an entry's Id must be 1 to {ENTRY_ID_BYTES_MAX} letters, digits, '_' or '-'");
            return Err(SqsError::new(ErrorCode::InvalidBatchEntryId, message));
        }
        if !seen.insert(id) {
            return Err(SqsError::new(ErrorCode::BatchEntryIdsNotDistinct, format!("the Id {id} is repeated")));
        }
    }
    Ok(ids)
}

fn send(path: &str, body: &[u8]) -> Result<Parsed, SqsError> {
    let message: NewMessage = input::json(body)?;
    let queue = addressed_queue(message.queue_url.as_deref(), path)?;
    let message = message.decode(is_fifo(&queue))?;
    Ok(Parsed { queue, operation: Operation::Send(Box::new(message)) })
}

fn send_batch(path: &str, body: &[u8]) -> Result<Parsed, SqsError> {
    let NewBatch { queue_url, entries } = input::json(body)?;
    let queue = addressed_queue(queue_url.as_deref(), path)?;
    let ids = entry_ids(entries.iter().map(|entry| entry.id.as_deref()))?;
    let bytes: usize = entries.iter().map(NewMessage::size).sum();
    if bytes > MESSAGE_BYTES_MAX {
        let message = format!("a batch holds at most {MESSAGE_BYTES_MAX} bytes, and this one has {bytes}");
        return Err(SqsError::new(ErrorCode::BatchRequestTooLong, message));
    }
    // As in SQS, this fails the whole batch.
    if is_fifo(&queue) && entries.iter().any(|entry| entry.message_group_id.is_none()) {
        return Err(SqsError::invalid("every entry for a FIFO queue must have a MessageGroupId"));
    }
    let messages = entries.into_iter().map(|entry| entry.decode(is_fifo(&queue)));
    let operation = Operation::SendBatch(ids.into_iter().zip(messages).collect());
    Ok(Parsed { queue, operation })
}

fn settlement(
    action: Action,
    queue: &str,
    handle: Option<&str>,
    visibility_timeout: Option<i64>,
) -> Result<Settlement, SqsError> {
    let handle = ReceiptHandle::parse(required("ReceiptHandle", handle)?, queue)?;
    if matches!(action, Action::DeleteMessage | Action::DeleteMessageBatch) {
        return Ok((handle, Settle::Ack));
    }
    let seconds = in_range("VisibilityTimeout", visibility_timeout, 0..=LEASE_SECONDS_MAX)?;
    Ok((handle, Settle::SetVisibility(required("VisibilityTimeout", seconds)?)))
}

fn tag_request(tags: BTreeMap<String, Option<String>>) -> Result<Request, SqsError> {
    let request = Request::Manage(Manage::Tag(tags));
    request.check()?;
    Ok(request)
}

impl Parameters {
    fn queue(&self, action: Action, path: &str) -> Result<String, SqsError> {
        match action {
            Action::ListQueues => Ok(String::new()),
            Action::CreateQueue | Action::GetQueueUrl => required("QueueName", self.queue_name.clone()),
            Action::StartMessageMoveTask | Action::ListMessageMoveTasks => {
                queue_in_arn("SourceArn", required("SourceArn", self.source_arn.as_deref())?)
            }
            Action::CancelMessageMoveTask => {
                let handle = required("TaskHandle", self.task_handle.as_deref())?;
                let (queue, _) = handle.split_once(':').ok_or_else(|| SqsError::invalid("this is not a TaskHandle"))?;
                Ok(queue.to_owned())
            }
            _ => addressed_queue(self.queue_url.as_deref(), path),
        }
    }

    fn page(&self) -> Result<Page, SqsError> {
        let limit = in_range("MaxResults", self.max_results, 1..=PAGE_MAX)?;
        let from = self.next_token.clone().unwrap_or_default();
        Ok(Page { from, limit: limit.unwrap_or(PAGE_MAX) as usize, wants_token: limit.is_some() })
    }

    fn new_tags(self) -> Result<Option<Request>, SqsError> {
        let Some(tags) = self.tags.filter(|tags| !tags.is_empty()) else { return Ok(None) };
        tag_request(tags.into_iter().map(|(name, value)| (name, Some(value))).collect()).map(Some)
    }

    fn create(mut self, queue: &str) -> Result<QueueOperation, SqsError> {
        if queue.len() > NAME_BYTES_MAX || !is_identifier(queue.strip_suffix(".fifo").unwrap_or(queue)) {
            let message = format!("QueueName must be 1 to {NAME_BYTES_MAX} letters, digits, '_' or '-'");
            return Err(SqsError::invalid(message));
        }
        let given = self.attributes.take().unwrap_or_default();
        let asks_for_fifo = given.get("FifoQueue").is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
        if is_fifo(queue) != asks_for_fifo {
            return Err(SqsError::invalid("FifoQueue must be true if and only if the name ends with .fifo"));
        }
        Ok(QueueOperation::Create { changes: attributes::parse(queue, &given)?, tags: self.new_tags()? })
    }

    fn receive(self, queue: &str) -> Result<Receive, SqsError> {
        // Some frameworks send an attempt ID to standard queues too. It is ignored there.
        let attempt_id = self.receive_request_attempt_id.filter(|_| is_fifo(queue));
        check_label("ReceiveRequestAttemptId", attempt_id.as_deref())?;
        let max = in_range("MaxNumberOfMessages", self.max_number_of_messages, 1..=BATCH_MAX as u64)?;
        let system_names = self.attribute_names.into_iter().chain(self.message_system_attribute_names);
        Ok(Receive {
            max: max.unwrap_or(1) as usize,
            wait_seconds: in_range("WaitTimeSeconds", self.wait_time_seconds, 0..=WAIT_SECONDS_MAX)?,
            visibility_seconds: in_range("VisibilityTimeout", self.visibility_timeout, 0..=LEASE_SECONDS_MAX)?,
            attempt_id,
            system_attribute_names: system_names.flatten().collect(),
            attribute_names: self.message_attribute_names.unwrap_or_default(),
        })
    }

    fn settlements(&self, action: Action, queue: &str) -> Result<Entries<Settlement>, SqsError> {
        let ids = entry_ids(self.entries.iter().map(|entry| entry.id.as_deref()))?;
        let parse =
            |entry: &HandleEntry| settlement(action, queue, entry.receipt_handle.as_deref(), entry.visibility_timeout);
        Ok(ids.into_iter().zip(self.entries.iter().map(parse)).collect())
    }

    fn start_task(&self, queue: &str) -> Result<TaskOperation, SqsError> {
        let destination = self.destination_arn.as_deref().filter(|arn| !arn.is_empty());
        let to = destination.map(|arn| queue_in_arn("DestinationArn", arn)).transpose()?;
        if to.as_ref().is_some_and(|to| is_fifo(to) != is_fifo(queue)) {
            return Err(SqsError::invalid("the source and the destination must both be FIFO or both be standard"));
        }
        let rate = in_range("MaxNumberOfMessagesPerSecond", self.max_number_of_messages_per_second, 1..=500)?;
        Ok(TaskOperation::Start { to, rate })
    }

    fn operation(self, action: Action, queue: &str) -> Result<Operation, SqsError> {
        let on_queue = match action {
            Action::ReceiveMessage => return self.receive(queue).map(Operation::Receive),
            Action::DeleteMessage | Action::ChangeMessageVisibility => {
                let parsed = settlement(action, queue, self.receipt_handle.as_deref(), self.visibility_timeout);
                return Ok(Operation::Settle(parsed));
            }
            Action::DeleteMessageBatch | Action::ChangeMessageVisibilityBatch => {
                return self.settlements(action, queue).map(Operation::SettleBatch);
            }
            Action::StartMessageMoveTask => return self.start_task(queue).map(Operation::Task),
            Action::CancelMessageMoveTask => {
                return Ok(Operation::Task(TaskOperation::Cancel { handle: self.task_handle.unwrap_or_default() }));
            }
            Action::ListMessageMoveTasks => {
                let limit = in_range("MaxResults", self.max_results, 1..=10)?.unwrap_or(1) as usize;
                return Ok(Operation::Task(TaskOperation::List { limit }));
            }
            Action::CreateQueue => self.create(queue)?,
            Action::DeleteQueue => QueueOperation::Delete,
            Action::GetQueueUrl => QueueOperation::GetUrl,
            Action::ListQueues => {
                QueueOperation::List { page: self.page()?, prefix: self.queue_name_prefix.unwrap_or_default() }
            }
            Action::ListDeadLetterSourceQueues => QueueOperation::ListSources(self.page()?),
            Action::GetQueueAttributes => QueueOperation::GetAttributes(self.attribute_names.unwrap_or_default()),
            Action::SetQueueAttributes => {
                QueueOperation::SetAttributes(attributes::parse(queue, &required("Attributes", self.attributes)?)?)
            }
            Action::PurgeQueue => QueueOperation::Change(Request::Manage(Manage::Purge { clear_dedup: true })),
            Action::ListQueueTags => QueueOperation::ListTags,
            Action::TagQueue => QueueOperation::Change(required("Tags", self.new_tags()?)?),
            Action::UntagQueue => {
                let names = required("TagKeys", self.tag_keys.filter(|names| !names.is_empty()))?;
                QueueOperation::Change(tag_request(names.into_iter().map(|name| (name, None)).collect())?)
            }
            Action::AddPermission | Action::RemovePermission => {
                let message = "queue policies are not enforced. Limit access with the scopes and prefixes of API keys";
                return Err(SqsError::new(ErrorCode::UnsupportedOperation, message));
            }
            Action::SendMessage | Action::SendMessageBatch => return Err(SqsError::unexpected()),
        };
        Ok(Operation::Manage(on_queue))
    }
}

pub(super) fn parse(action: Action, path: &str, body: &[u8]) -> Result<Parsed, SqsError> {
    match action {
        Action::SendMessage => send(path, body),
        Action::SendMessageBatch => send_batch(path, body),
        _ => {
            let parameters: Parameters = input::json(body)?;
            let queue = parameters.queue(action, path)?;
            let operation = parameters.operation(action, &queue)?;
            Ok(Parsed { queue, operation })
        }
    }
}
