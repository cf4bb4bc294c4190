//! The `/v1/admin/backups` routes.
//!
//! `POST` starts a backup and returns its manifest, its files are read by range, and `DELETE` ends it. A backup exposes
//! all data, so it needs the admin scope.

use crate::admin::state::Admin;
use crate::core::tasks::spawn_blocking;
use crate::error::{Code, Error};
use crate::names;
use crate::service::Service;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use highwater_base::limits::READ_BYTES_MAX;
use highwater_node::backup::BackupError;
use highwater_node::read_budget::ClientId;
use serde::Deserialize;

pub(crate) fn routes<S: Service>() -> Router<Admin<S>> {
    let not_get = || async { Error::method_not_allowed("GET, HEAD") };
    Router::new()
        .route("/v1/admin/backups", post(begin::<S>).fallback(async || Error::method_not_allowed("POST")))
        .route("/v1/admin/backups/{id}", delete(end::<S>).fallback(async || Error::method_not_allowed("DELETE")))
        .route("/v1/admin/backups/{id}/files/{*path}", get(read::<S>).fallback(not_get))
        .route("/v1/admin/backups/{id}/digests/{*path}", get(digest::<S>).fallback(not_get))
}

/// Backup options.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BackupOptions {
    /// Omit corrupt groups, and list them.
    #[serde(default)]
    except_damaged: bool,
}

async fn begin<S: Service>(
    State(app): State<Admin<S>>,
    options: QueryResult<BackupOptions>,
) -> Result<Response, Error> {
    let Query(options) = options.map_err(|error| malformed(&error))?;
    let plan = app.service.begin_backup(options.except_damaged).await?;
    Ok((StatusCode::CREATED, [(header::CACHE_CONTROL, names::NO_STORE)], Json(plan)).into_response())
}

/// A query whose parse failure becomes an ordinary error response.
type QueryResult<T> = Result<Query<T>, QueryRejection>;

fn malformed(error: &QueryRejection) -> Error {
    Error::new(Code::InvalidQuery, error.body_text())
}

/// A byte range of a file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Range {
    #[serde(default)]
    offset: u64,
    length: Option<u64>,
}

async fn read<S: Service>(
    State(app): State<Admin<S>>,
    Path((id, path)): Path<(String, String)>,
    range: QueryResult<Range>,
) -> Result<Response, Error> {
    let Query(range) = range.map_err(|error| malformed(&error))?;
    let length = range.length.unwrap_or(READ_BYTES_MAX).min(READ_BYTES_MAX);
    // Charge the response to the same memory budget as stream reads.
    let busy = || Error::new(Code::LiveReadBackpressure, "the response memory budget is exhausted; retry later");
    let reservation = app.response_budget.wait(length, ClientId::UNMETERED).await.ok_or_else(busy)?;
    let bytes = blocking(move || app.service.read_backup(&id, &path, range.offset, length)).await?;
    let octets = [(header::CONTENT_TYPE, "application/octet-stream"), (header::CACHE_CONTROL, "no-store")];
    Ok((octets, Body::from(reservation.around(bytes))).into_response())
}

async fn digest<S: Service>(
    State(app): State<Admin<S>>,
    Path((id, path)): Path<(String, String)>,
) -> Result<Response, Error> {
    let digest = blocking(move || app.service.digest_backup(&id, &path)).await?;
    Ok(([(header::CACHE_CONTROL, names::NO_STORE)], format!("{digest}\n")).into_response())
}

async fn end<S: Service>(State(app): State<Admin<S>>, Path(id): Path<String>) -> Result<Response, Error> {
    let ended = blocking(move || Ok(app.service.end_backup(&id))).await?;
    if ended { Ok(StatusCode::NO_CONTENT.into_response()) } else { Err(BackupError::Unknown.into()) }
}

/// Runs disk I/O on a blocking thread.
async fn blocking<R: Send + 'static>(
    run: impl FnOnce() -> Result<R, BackupError> + Send + 'static,
) -> Result<R, Error> {
    let done = spawn_blocking(run).await;
    Ok(done.map_err(|_| Error::new(Code::Internal, "the backup could not be read"))??)
}

impl From<BackupError> for Error {
    fn from(error: BackupError) -> Self {
        let message = error.to_string();
        match error {
            BackupError::Group { why, .. } => Self::from(why).with_message(message),
            BackupError::Unknown => Self::new(Code::NotFound, message),
            BackupError::TooMany => Self::new(Code::BackupsLimit, message),
            BackupError::Io { .. } | BackupError::SpoolsChanging => Self::new(Code::Internal, message),
        }
    }
}
