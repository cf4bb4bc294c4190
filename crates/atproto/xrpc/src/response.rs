//! Response helpers, and the mapping from PDS errors to XRPC errors.

use crate::app_texts::HANDLE_TAKEN;
use crate::error::{Error, Name, Result};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use highwater_host::{self as host, AccessError, CommitError, ReadError, Unserved, WriteRefused};
use highwater_pds::blob::ReferenceError;
use highwater_pds::{Refused, Status};
use highwater_repo::write::WriteError;
use serde::Serialize;

/// `Retry-After` for a full disk or a busy server, in seconds.
const RETRY_S: u64 = 10;

/// The media type of CAR files.
pub const CAR: HeaderValue = HeaderValue::from_static("application/vnd.ipld.car");

/// A JSON response.
/// # Errors
/// `InternalServerError` if serialization fails.
pub fn json<T: Serialize>(value: &T) -> Result {
    let body = serde_json::to_vec(value).map_err(|error| Error::new(Name::InternalServerError, error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// A JSON response that contains a secret and must not be cached.
/// # Errors
/// As [`json`].
pub fn secret<T: Serialize>(value: &T) -> Result {
    let mut response = json(value)?;
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// An empty 200 response.
pub fn nothing() -> Response {
    axum::http::StatusCode::OK.into_response()
}

/// A CAR response.
pub fn archive(bytes: impl Into<axum::body::Body>) -> Response {
    ([(header::CONTENT_TYPE, CAR)], bytes.into()).into_response()
}

/// The error for an overloaded server or a full disk.
pub fn busy(message: String) -> Error {
    Error::new(Name::NotEnoughResources, message).with(header::RETRY_AFTER, HeaderValue::from(RETRY_S))
}

/// Logs an internal error and returns one without details.
pub fn internal(error: &dyn std::fmt::Display) -> Error {
    tracing::error!(event = "request_failed", %error, "request failed with an internal error");
    Error::new(Name::InternalServerError, "internal error; see the server log")
}

/// Logs data corruption and returns an error without details.
pub fn corrupt(error: &dyn std::fmt::Display) -> Error {
    tracing::error!(event = "stored_bytes_damaged", %error, "a request read corrupt PDS data; restore a backup");
    Error::new(
        Name::InternalServerError,
        "the requested data is corrupt on the server, and nothing was changed; see the server log",
    )
}

impl From<AccessError> for Error {
    fn from(withdrawn: AccessError) -> Self {
        let name = match withdrawn {
            AccessError::Ended | AccessError::Erased => Name::ExpiredToken,
            AccessError::Password => Name::AuthenticationRequired,
            AccessError::TakenDown | AccessError::Locked => Name::AccountTakedown,
            AccessError::Decommissioned | AccessError::NotActivated | AccessError::Deactivated => {
                Name::AccountDeactivated
            }
        };
        Self::new(name, withdrawn.to_string())
    }
}

impl From<Unserved> for Error {
    fn from(unserved: Unserved) -> Self {
        match unserved {
            Unserved::NotFound | Unserved::Inactive(Status::Deleted) => {
                Self::new(Name::RepoNotFound, "repository not found")
            }
            Unserved::Inactive(Status::TakenDown) => Self::new(Name::RepoTakendown, "the account is taken down"),
            Unserved::Inactive(Status::Suspended) => Self::new(Name::RepoSuspended, "the account is suspended"),
            Unserved::Inactive(Status::Deactivated) => Self::new(Name::RepoDeactivated, "the account is deactivated"),
        }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Account(unserved) => unserved.into(),
            ReadError::NoBlock(cid) => {
                Self::new(Name::BlockNotFound, format!("block {cid} is not part of the repository"))
            }
            ReadError::Busy | ReadError::Unavailable(_) => busy(error.to_string()),
            ReadError::Damaged(_) | ReadError::Tree(_) => corrupt(&error),
        }
    }
}

impl From<CommitError> for Error {
    fn from(unsettled: CommitError) -> Self {
        match unsettled {
            CommitError::Full | CommitError::Overtaken | CommitError::Busy | CommitError::NotLeader => {
                busy(unsettled.to_string())
            }
            // The reason names files on the server.
            CommitError::Stopped(_) => internal(&unsettled),
            CommitError::Numbers => Self::new(Name::InternalServerError, unsettled.to_string()),
        }
    }
}

impl From<Refused> for Error {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::NotActivated | Refused::Erased => Unserved::NotFound.into(),
            Refused::Inactive(status) => Unserved::Inactive(status).into(),
            Refused::Decommissioned => Self::new(Name::RepoDeactivated, refused.to_string()),
            Refused::Stale(_) => busy(refused.to_string()),
            Refused::HeadBlock(_) => corrupt(&refused),
            Refused::FrameTooLarge(_) => Self::new(Name::PayloadTooLarge, refused.to_string()),
        }
    }
}

impl From<host::Refused> for Error {
    fn from(refused: host::Refused) -> Self {
        match refused {
            host::Refused::NoAccount => Unserved::NotFound.into(),
            host::Refused::Invalid(_) => Self::invalid(refused.to_string()),
            host::Refused::Turn(refused) => refused.into(),
            host::Refused::Withdrawn(withdrawn) => withdrawn.into(),
            host::Refused::Read(error) => error.into(),
            host::Refused::Undrawn(_) => {
                tracing::error!(event = "nothing_drawn", %refused, "cannot create the account");
                Self::new(Name::InternalServerError, refused.to_string())
            }
            host::Refused::Taken(_) => Self::new(Name::HandleNotAvailable, format!("{HANDLE_TAKEN}: {refused}")),
            host::Refused::Unsettled(unsettled) => unsettled.into(),
        }
    }
}

impl From<WriteRefused> for Error {
    fn from(refused: WriteRefused) -> Self {
        match refused {
            WriteRefused::Account(unserved) => unserved.into(),
            WriteRefused::Withdrawn(withdrawn) => withdrawn.into(),
            WriteRefused::SwapCommit { .. } | WriteRefused::SwapRecord { .. } => {
                Self::new(Name::InvalidSwap, refused.to_string())
            }
            WriteRefused::Write(WriteError::RecordTooLarge { .. }) => {
                Self::new(Name::RecordTooLarge, refused.to_string())
            }
            WriteRefused::Write(WriteError::CommitTooLarge { .. }) => {
                Self::new(Name::PayloadTooLarge, refused.to_string())
            }
            WriteRefused::Write(WriteError::Tree(error)) => corrupt(&error),
            WriteRefused::Turn(refused) => refused.into(),
            // The lexicons define this name only for blob reads. It is reused for writes that refer to a missing blob.
            WriteRefused::Blob(ReferenceError::Absent { .. }) => Self::new(Name::BlobNotFound, refused.to_string()),
            WriteRefused::Blob(error @ ReferenceError::Unlike { .. }) => Self::new(
                if error.is_media_type() { Name::InvalidMimeType } else { Name::InvalidSize },
                error.to_string(),
            ),
            WriteRefused::Write(_) | WriteRefused::Invalid(_) | WriteRefused::Blob(_) => {
                Self::invalid(refused.to_string())
            }
            WriteRefused::Read(error) => error.into(),
            WriteRefused::Unsettled(unsettled) => unsettled.into(),
        }
    }
}
