//! Errors of the queue API, as RFC 9457 problem details.

use crate::core::headers::set;
use crate::error::{Code, Error};
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use highwater_node::Unavailable;
use highwater_node::handle::cluster::{ClusterError, Rejection};
use highwater_node::handle::queues::QueueError;
use highwater_queue::ItemError;
use serde_json::json;

pub(crate) use highwater_api::problem::{KINDS, Kind, ProblemDetails, Retry};

#[derive(Debug)]
pub(crate) struct Problem {
    pub kind: Kind,
    pub detail: String,
    /// Replaces the kind's name where that would give the wrong cause. Clients match the code, which stays.
    pub title: Option<&'static str>,
    retry: Retry,
    field: Option<String>,
    /// The message of a batch that is at fault.
    pub index: Option<usize>,
    /// The error of a shared layer, whose headers and metric are kept.
    source: Option<Box<Error>>,
}

impl Problem {
    /// Whether nothing was done because the spool or the control group does not serve.
    pub fn is_outage(&self) -> bool {
        matches!(self.kind, Kind::NoPrimary | Kind::ControlUnavailable)
    }

    pub fn new(kind: Kind, detail: impl Into<String>) -> Self {
        Self { kind, detail: detail.into(), title: None, retry: Retry::Never, field: None, index: None, source: None }
    }

    /// A problem whose detail is the field's name followed by `what`.
    pub fn field(kind: Kind, field: &str, what: &str) -> Self {
        Self::new(kind, format!("{field} {what}")).at(field)
    }

    pub fn invalid(field: &str, what: &str) -> Self {
        Self::field(Kind::InvalidRequest, field, what)
    }

    pub fn unexpected() -> Self {
        Self::new(Kind::Internal, "internal error: unexpected response type")
    }

    /// The code of the shared layer's error, if it is one.
    pub fn shared_code(&self) -> Option<Code> {
        self.source.as_deref().map(Error::code)
    }

    pub fn retry(self, retry: Retry) -> Self {
        Self { retry, ..self }
    }

    pub fn at(self, field: &str) -> Self {
        Self { field: Some(field.to_owned()), ..self }
    }

    /// The same problem inside this entry of a list.
    pub fn within(self, list: &str, index: usize) -> Self {
        let field = self.field.map(|field| format!("{list}[{index}].{field}"));
        Self { field, detail: format!("{list}[{index}]: {}", self.detail), ..self }
    }

    /// Marks the message of a batch that is at fault.
    pub fn item(self, index: usize) -> Self {
        let kind = if self.kind == Kind::InvalidRequest { Kind::InvalidMessage } else { self.kind };
        Self { kind, index: Some(index), ..self }
    }

    /// Adapts the error of a send. For a batch, the field becomes a path into `messages`. For a single message, the
    /// index is dropped.
    pub fn of_send(mut self, batch: bool) -> Self {
        match self.index.take().filter(|_| batch) {
            Some(index) => self.within("messages", index).item(index),
            None => self,
        }
    }

    pub fn render(self, path: &str, request_id: &str) -> Response {
        let name = self.kind.name();
        let status = self.kind.status();
        let transient = matches!(status, 408 | 429 | 503 | 507);
        let retry = (status == 504).then_some(self.retry);
        let details = ProblemDetails {
            r#type: format!("/errors/{name}"),
            title: self.title.map_or_else(|| name.replace('_', " "), str::to_owned),
            status,
            detail: self.detail,
            instance: path.to_owned(),
            code: self.kind,
            request_id: request_id.to_owned(),
            retryable: transient || retry.is_some_and(|retry| retry != Retry::Never),
            field: self.field,
            index: self.index,
            retry,
        };
        let mut response = self.source.map(|error| error.into_response()).unwrap_or_default();
        *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        *response.body_mut() = format!("{}\n", json!(details)).into();
        let headers = response.headers_mut();
        set(headers, header::CONTENT_TYPE, "application/problem+json");
        // Generic clients repeat whatever carries Retry-After, so a 504 must not.
        let seconds = headers.remove(header::RETRY_AFTER).unwrap_or(1.into());
        if status == 429 {
            let seconds = seconds.to_str().unwrap_or("1");
            set(headers, HeaderName::from_static("ratelimit"), format_args!("\"{name}\";r=0;t={seconds}"));
        }
        if transient {
            headers.insert(header::RETRY_AFTER, seconds);
        }
        response
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let kind = match (error.code(), error.status()) {
            (Code::OutcomeUnknown, _) => Kind::OperationUnconfirmed,
            (Code::WalDiskPressure, _) => Kind::StorageFull,
            (Code::NoLeader | Code::GroupRestarting | Code::ApplyStopped, _) => Kind::NoPrimary,
            (Code::AuthenticationUnavailable, _) => Kind::ControlUnavailable,
            (Code::StoredBytesDamaged, _) => Kind::DataCorrupt,
            (Code::PaymentRequired, _) => Kind::PlanLimit,
            (_, 503) => Kind::Overloaded,
            (_, status) => match KINDS.iter().find(|(listed, _)| *listed == status) {
                Some((_, kinds)) => kinds[0],
                None => Kind::Internal,
            },
        };
        let detail = match kind {
            Kind::OperationUnconfirmed => "the write was not confirmed in time and may still take effect",
            Kind::NoPrimary => "the spool has no primary; nothing was done",
            Kind::StorageFull => {
                "the disk is full or the WAL has reached its size limit; nothing was stored. Receive and ack messages, or free space"
            }
            _ => error.message(),
        };
        let problem = Self::new(kind, detail);
        Self { source: Some(Box::new(error)), ..problem }
    }
}

impl From<highwater_queue::Error> for Problem {
    fn from(error: highwater_queue::Error) -> Self {
        use highwater_queue::Error as E;
        let new = |kind| Self::new(kind, error.to_string());
        match &error {
            E::Invalid { field, .. } => new(Kind::InvalidRequest).at(field),
            E::Item(index, item) => {
                let (kind, field) = match item {
                    ItemError::Invalid(field, _) => (Kind::InvalidRequest, field.as_str()),
                    ItemError::TooLarge(_) => (Kind::MessageTooLarge, "body"),
                    ItemError::KeyRequired => (Kind::InvalidRequest, "key"),
                    ItemError::NoDedupWindow => (Kind::NoDedupWindow, "key"),
                    ItemError::DedupKeyMismatch => (Kind::DedupKeyMismatch, "key"),
                };
                Self { index: Some(*index), ..Self::new(kind, item.to_string()).at(field) }
            }
            E::TooLarge => new(Kind::MessageTooLarge).at("body"),
            E::QueueNotFound => new(Kind::QueueNotFound),
            E::QueueExists => new(Kind::QueueExists),
            E::MessageNotFound => new(Kind::MessageNotFound),
            E::TaskNotFound => new(Kind::TaskNotFound),
            E::OtherSpool(field) => new(Kind::DeadLetterOtherSpool).at(field),
            E::StaleToken => new(Kind::StaleToken),
            E::QueueFull(_) => new(Kind::QueueFull),
            E::TooManyLeases => new(Kind::TooManyLeases),
            E::Draining | E::Switching => new(Kind::Draining),
            E::Linked => new(Kind::DeadLetterOtherSpool).at("deadLetter"),
            E::NotCovered => new(Kind::Forbidden),
            E::ScheduleNotFound => new(Kind::ScheduleNotFound),
            E::Conflict(_) | E::UpgradeNeeded => new(Kind::Conflict),
        }
    }
}

impl From<ClusterError> for Problem {
    fn from(error: ClusterError) -> Self {
        let new = |kind| Self::new(kind, error.to_string());
        match &error {
            ClusterError::Unavailable(Unavailable::NoLeader { .. } | Unavailable::GroupRestarting) => {
                Self::new(Kind::ControlUnavailable, "this node cannot reach a majority of the control group")
            }
            ClusterError::Unavailable(other) => Error::from(other.clone()).into(),
            ClusterError::Rejected(rejection) => match rejection {
                Rejection::Invalid(_) => new(Kind::InvalidSpool),
                Rejection::NotEnoughNodes { .. } => new(Kind::NotEnoughNodes).at("numReplicas"),
                Rejection::SpoolNotFound => new(Kind::SpoolNotFound),
                Rejection::SpoolExists(_) => new(Kind::SpoolExists).at("name"),
                Rejection::SpoolNotEmpty => new(Kind::SpoolNotEmpty),
                Rejection::Limit(_) => new(Kind::PlanLimit),
                _ => new(Kind::Conflict),
            },
        }
    }
}

impl From<QueueError> for Problem {
    fn from(error: QueueError) -> Self {
        match error {
            QueueError::Queue(error) => error.into(),
            QueueError::Spool(error) => Error::from(error).into(),
            QueueError::Control(error) => error.into(),
            QueueError::PlanLimit(_) => Self::new(Kind::PlanLimit, error.to_string()).at("numReplicas"),
        }
    }
}
