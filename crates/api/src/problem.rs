//! Errors of the queue API, as RFC 9457 problem details.

use serde::{Deserialize, Serialize};
use serde_json::json;

macro_rules! kinds {
    ($($status:literal $($kind:ident)+;)+) => {
        /// What went wrong.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
        #[serde(rename_all = "snake_case")]
        #[cfg_attr(feature = "openapi", schema(as = ErrorCode))]
        pub enum Kind { $($($kind,)+)+ }

        /// The codes of each status.
        pub const KINDS: &[(u16, &[Kind])] = &[$(($status, &[$(Kind::$kind),+])),+];

        impl Kind {
            pub fn status(self) -> u16 {
                match self { $($(Self::$kind)|+ => $status,)+ }
            }
        }
    };
}

kinds! {
    400 InvalidRequest;
    401 Unauthorized;
    403 Forbidden PlanLimit;
    404 NotFound AccountNotFound SpoolNotFound QueueNotFound MessageNotFound TaskNotFound ScheduleNotFound;
    405 MethodNotAllowed;
    408 RequestTimeout;
    409 QueueExists SpoolExists Immutable SpoolNotEmpty Conflict;
    410 StaleToken;
    413 MessageTooLarge;
    415 UnsupportedMediaType;
    421 MisdirectedRequest;
    422 InvalidMessage InvalidSpool NotEnoughNodes NoDedupWindow DedupKeyMismatch DeadLetterOtherSpool;
    429 RateLimited TooManyLeases QueueFull;
    431 HeadersTooLarge;
    500 Internal DataCorrupt;
    503 NoPrimary Draining ControlUnavailable Overloaded;
    504 OperationUnconfirmed;
    507 StorageFull;
}

impl Kind {
    pub fn name(self) -> String {
        json!(self).as_str().unwrap_or_default().to_owned()
    }
}

/// Whether an unconfirmed request can be repeated: a send with the `same_key`, a settle with the `same_lease`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Retry {
    SameKey,
    SameLease,
    Never,
}

/// An error. After 500 or 504 a write may have taken effect; after any other status it has not.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ProblemDetails {
    pub r#type: String,
    pub title: String,
    pub status: u16,
    pub detail: String,
    pub instance: String,
    pub code: Kind,
    pub request_id: String,
    /// Whether repeating the same request is safe and may succeed.
    pub retryable: bool,
    /// The field at fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The message of a batch that is at fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
}
