//! SQS's error codes, and the mapping from the queue service's errors.

use super::xml;
use crate::core::headers::set;
use crate::error::{Code, Error};
use crate::queues::{Kind, Problem};
use axum::body::Body;
use axum::http::{HeaderName, StatusCode};
use axum::response::Response;
use highwater_node::handle::queues::QueueError;
use serde_json::{Value, json};

const QUERY_ERROR: HeaderName = HeaderName::from_static("x-amzn-query-error");
const RETRY_AFTER_MS: HeaderName = HeaderName::from_static("x-amz-retry-after");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorCode {
    AccessDenied,
    BatchEntryIdsNotDistinct,
    BatchRequestTooLong,
    EmptyBatchRequest,
    IncompleteSignature,
    InternalFailure,
    InvalidAction,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidBatchEntryId,
    InvalidClientTokenId,
    InvalidMessageContents,
    InvalidParameterValue,
    MissingAuthenticationToken,
    MissingParameter,
    OverLimit,
    QueueDoesNotExist,
    QueueNameExists,
    ReceiptHandleIsInvalid,
    RequestExpired,
    RequestThrottled,
    RequestTimeout,
    ResourceNotFoundException,
    ServiceUnavailable,
    SignatureDoesNotMatch,
    TooManyEntriesInBatchRequest,
    UnsupportedOperation,
}

impl ErrorCode {
    fn status(self) -> StatusCode {
        match self {
            Self::AccessDenied
            | Self::InvalidClientTokenId
            | Self::MissingAuthenticationToken
            | Self::SignatureDoesNotMatch => StatusCode::FORBIDDEN,
            Self::ResourceNotFoundException => StatusCode::NOT_FOUND,
            Self::InternalFailure => StatusCode::INTERNAL_SERVER_ERROR,
            Self::ServiceUnavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        }
    }

    /// The `__type` of its response.
    fn type_name(self) -> String {
        match self {
            Self::InvalidParameterValue => "com.amazon.coral.service#InvalidParameterValueException".to_owned(),
            Self::MissingParameter => "com.amazon.coral.service#MissingRequiredParameterException".to_owned(),
            _ => format!("com.amazonaws.sqs#{self:?}"),
        }
    }

    /// Its name in the Query protocol, which SDKs still report to applications.
    fn query_name(self) -> String {
        match self {
            Self::QueueDoesNotExist => "AWS.SimpleQueueService.NonExistentQueue".to_owned(),
            Self::QueueNameExists => "QueueAlreadyExists".to_owned(),
            Self::BatchEntryIdsNotDistinct
            | Self::BatchRequestTooLong
            | Self::EmptyBatchRequest
            | Self::InvalidBatchEntryId
            | Self::TooManyEntriesInBatchRequest
            | Self::UnsupportedOperation => format!("AWS.SimpleQueueService.{self:?}"),
            _ => format!("{self:?}"),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct SqsError {
    pub code: ErrorCode,
    message: String,
    /// The code of a shared layer's error, for the metrics.
    counted_as: Option<Code>,
}

impl SqsError {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), counted_as: None }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::InvalidParameterValue, message)
    }

    pub fn missing(parameter: &str) -> Self {
        Self::new(ErrorCode::MissingParameter, format!("the request must contain the parameter {parameter}"))
    }

    pub fn unexpected() -> Self {
        Problem::unexpected().into()
    }

    /// Whether the same request may succeed soon.
    pub fn is_temporary(&self) -> bool {
        matches!(self.code, ErrorCode::ServiceUnavailable | ErrorCode::RequestThrottled | ErrorCode::RequestTimeout)
    }

    /// An entry of a batch response's `Failed`.
    pub fn entry(&self, id: &str) -> Value {
        let sender_fault = self.code.status().is_client_error();
        json!({ "Id": id, "SenderFault": sender_fault, "Code": self.code.query_name(), "Message": self.message })
    }

    pub fn render(self, is_query: bool, request_id: u64) -> Response {
        let status = self.code.status();
        let fault = if status.is_client_error() { "Sender" } else { "Receiver" };
        let body = if is_query {
            let error = json!({ "Type": fault, "Code": self.code.query_name(), "Message": self.message });
            Body::from(xml::document("Error", &json!({ "Error": error, "RequestId": request_id })))
        } else {
            Body::from(json!({ "__type": self.code.type_name(), "message": self.message }).to_string())
        };
        let mut response = Response::new(body);
        *response.status_mut() = status;
        set(response.headers_mut(), QUERY_ERROR, format_args!("{};{fault}", self.code.query_name()));
        // Without this, SDKs use up their attempts within 0.2 seconds. boto3 ignores `Retry-After`.
        if self.is_temporary() || status.is_server_error() {
            set(response.headers_mut(), RETRY_AFTER_MS, 2_000);
        }
        if let Some(code) = self.counted_as {
            response.extensions_mut().insert(code);
        }
        response
    }
}

impl From<Problem> for SqsError {
    fn from(problem: Problem) -> Self {
        let code = match problem.kind {
            Kind::Unauthorized => ErrorCode::InvalidClientTokenId,
            Kind::Forbidden | Kind::MisdirectedRequest | Kind::NotFound => ErrorCode::AccessDenied,
            Kind::QueueNotFound => ErrorCode::QueueDoesNotExist,
            Kind::QueueExists => ErrorCode::QueueNameExists,
            Kind::TaskNotFound => ErrorCode::ResourceNotFoundException,
            Kind::PlanLimit | Kind::QueueFull => ErrorCode::OverLimit,
            Kind::RateLimited | Kind::TooManyLeases => ErrorCode::RequestThrottled,
            Kind::RequestTimeout => ErrorCode::RequestTimeout,
            Kind::Conflict | Kind::NotEnoughNodes => ErrorCode::UnsupportedOperation,
            Kind::NoPrimary | Kind::Draining | Kind::ControlUnavailable | Kind::Overloaded | Kind::StorageFull => {
                ErrorCode::ServiceUnavailable
            }
            Kind::Internal | Kind::DataCorrupt | Kind::OperationUnconfirmed => ErrorCode::InternalFailure,
            _ => ErrorCode::InvalidParameterValue,
        };
        let counted_as = problem.shared_code();
        let message = match problem.detail.strip_prefix("deadLetter ") {
            Some(rest) => format!("RedrivePolicy's deadLetterTargetArn {rest}"),
            None => problem.detail,
        };
        Self { code, counted_as, message }
    }
}

impl From<Error> for SqsError {
    fn from(error: Error) -> Self {
        Problem::from(error).into()
    }
}

impl From<QueueError> for SqsError {
    fn from(error: QueueError) -> Self {
        Problem::from(error).into()
    }
}

impl From<highwater_queue::Error> for SqsError {
    fn from(error: highwater_queue::Error) -> Self {
        Problem::from(error).into()
    }
}
