//! Requests a branch from the server.

use crate::remote::replicator::{ConnectOptions, StreamError, setup};
use highwater_api::Code as ServerCode;
use highwater_api::databases::Branch;
use highwater_base::Millis;
use highwater_client::classify::proves_rejection;
use highwater_client::code::{Code, Coded};
use highwater_client::error_body::ErrorBody;
use highwater_client::{Managed, StreamUrl, Unanswered, Verb, Why};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;
use std::time::{Duration, Instant};
use thiserror::Error;

const ROOT: &str = "/v1/stream/";

/// To find an earlier commit, the server reads the stream from the snapshot before it.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(600);

/// How long a request that had no effect is repeated. It outlasts the start of a server and an election.
const RETRY_FOR: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);

/// The last commit that a branch shares with its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BranchPoint {
    /// The last that the server has.
    Latest,
    /// This one.
    Commit(NonZeroU64),
    /// The last made by this time.
    At(Millis),
}

/// What becomes of an earlier branch at the same path, and of the new one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BranchOptions {
    /// Deletes a branch of the same source that has the path. Any other stream stays.
    pub replace: bool,
    /// The server deletes the branch this many seconds after its creation.
    pub expires_seconds: Option<u64>,
}

/// A new branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Created {
    /// The branch's stream URL.
    #[serde(default)]
    pub url: String,
    /// The last commit that it shares with its source.
    pub commit: u64,
    /// The time of that commit in Unix milliseconds, if known.
    pub time_ms: Option<u64>,
    /// When the server deletes it, in Unix milliseconds.
    #[serde(default)]
    pub expires_at_ms: Option<u64>,
    /// Whether an earlier branch at its path was deleted.
    #[serde(default)]
    pub replaced: bool,
}

/// Why no branch was created, or why that is not known.
#[derive(Debug, Clone, Error)]
#[error("{code}: {text}")]
pub struct BranchError {
    code: Code,
    text: String,
}

impl BranchError {
    /// The code an application can switch on.
    #[must_use]
    pub fn code(&self) -> &str {
        self.kind().name()
    }

    fn new(code: Code, text: impl ToString) -> Self {
        Self { code, text: text.to_string() }
    }
}

impl Coded for BranchError {
    fn kind(&self) -> Code {
        self.code
    }
}

/// Branches the database at the stream URL `source`. `new` is a URL on the same server, or a stream's path.
/// # Errors
/// `exists` if the new stream does, `not_found` for a missing source or commit, and the codes of a restore.
pub fn create(source: &str, new: &str, point: BranchPoint, client: ConnectOptions) -> Result<Created, BranchError> {
    create_with(source, new, point, BranchOptions::default(), client)
}

/// Like [`create`], with options.
/// # Errors
/// As [`create`]. `exists` also if the stream may not be replaced.
pub fn create_with(
    source: &str,
    new: &str,
    point: BranchPoint,
    options: BranchOptions,
    mut client: ConnectOptions,
) -> Result<Created, BranchError> {
    let parse = |url: &str| StreamUrl::parse(url).map_err(|error| BranchError::new(Code::Url, error));
    let source = parse(source)?;
    let invalid_source =
        || BranchError::new(Code::Url, format!("{source} is not a stream URL; it must contain {ROOT}"));
    let (server, source_path) = source.as_str().split_once(ROOT).ok_or_else(invalid_source)?;
    let url = if new.contains("://") {
        parse(new)?
    } else {
        parse(&format!("{server}{ROOT}{}", new.strip_prefix(ROOT).unwrap_or(new).trim_start_matches('/')))?
    };
    let elsewhere =
        || BranchError::new(Code::Url, format!("a branch must be on its source's server, below {server}{ROOT}"));
    let path = url.as_str().strip_prefix(server).and_then(|rest| rest.strip_prefix(ROOT)).ok_or_else(elsewhere)?;

    let decode = |path| percent_decode_str(path).decode_utf8().map_err(|error| BranchError::new(Code::Url, error));
    let mut request = serde_json::json!({ "path": decode(path)?, "source": decode(source_path)? });
    match point {
        BranchPoint::Latest => {}
        BranchPoint::Commit(commit) => request["commit"] = commit.get().into(),
        BranchPoint::At(time) => request["time_ms"] = time.0.into(),
    }
    // An earlier release rejects these members, so they are sent only if they are used.
    if options.replace {
        request["replace"] = true.into();
    }
    if let Some(seconds) = options.expires_seconds {
        request["expires_seconds"] = seconds.into();
    }
    if point != BranchPoint::Latest {
        client.client.patience = SEARCH_TIMEOUT;
    }
    let client = client.connect().map_err(|error| match error {
        StreamError::Setup(error) => BranchError::new(Code::CaFile, error),
        error => BranchError::new(Code::InvalidOption, error),
    })?;
    let endpoint = format!("{server}/v1/databases");
    let started = Instant::now();
    loop {
        let response = client.manage(Verb::Post, &endpoint, None, Some(request.to_string().as_bytes()));
        if let Some((code, message)) = setup::mistake(&client) {
            return Err(BranchError::new(code, format!("{server}: {message}")));
        }
        if !is_temporary(&response) || started.elapsed() > RETRY_FOR {
            let Branch { commit, time_ms, expires_at_ms, replaced, .. } = outcome(server, response)?;
            return Ok(Created { url: url.to_string(), commit, time_ms, expires_at_ms, replaced });
        }
        std::thread::sleep(PAUSE);
    }
}

/// Whether the request had no effect, and may succeed soon.
fn is_temporary(response: &Result<Managed, Unanswered>) -> bool {
    match response {
        Ok(Managed { status, body }) => {
            *status == 429 || ErrorBody::parse(body).is_some_and(|error| proves_rejection(*status, &error.code))
        }
        Err(unanswered) => matches!(unanswered.why, Why::Refused),
    }
}

fn outcome(server: &str, response: Result<Managed, Unanswered>) -> Result<Branch, BranchError> {
    const UNKNOWN: &str = "; the branch may exist, see `highwater db list`";
    let Managed { status, body } = response.map_err(|Unanswered { why, said }| {
        let unknown = if matches!(why, Why::Unknown) { UNKNOWN } else { "" };
        BranchError::new(Code::Unreachable, format!("no response from {server} ({said}){unknown}"))
    })?;
    if let (201, Ok(created)) = (status, serde_json::from_slice(&body)) {
        return Ok(created);
    }
    let (name, message) = ErrorBody::parse(&body).map(|error| (error.code, error.message)).unwrap_or_default();
    Err(match (status, ServerCode::parse(&name)) {
        (_, Some(ServerCode::StreamAlreadyExistsConflict)) => BranchError::new(Code::Exists, message),
        (_, Some(ServerCode::CommitNotFound)) => BranchError::new(Code::NotFound, message),
        (_, Some(ServerCode::StreamNotFound | ServerCode::StreamGone)) => {
            BranchError::new(Code::NotFound, format!("the source: {message}"))
        }
        (_, Some(ServerCode::InvalidStreamId)) => BranchError::new(Code::Url, message),
        (200..300 | 404 | 405, _) => BranchError::new(Code::Unsupported, format!("{server} does not create branches")),
        (_, Some(ServerCode::Unsupported)) => BranchError::new(Code::Unsupported, message),
        (401, _) => BranchError::new(Code::Unauthorized, message + setup::key_advice(Code::Unauthorized)),
        (402, _) => BranchError::new(Code::PaymentRequired, message),
        (403, _) => BranchError::new(Code::Forbidden, message + setup::key_advice(Code::Forbidden)),
        (408 | 429 | 500.., _) => BranchError::new(Code::Unavailable, format!("status {status}: {message}{UNKNOWN}")),
        _ => BranchError::new(Code::Rejected, format!("status {status}: {message}")),
    })
}
