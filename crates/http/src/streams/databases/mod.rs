//! `/v1/databases`: lists the streams that hold databases, and branches them.

mod branch;
mod copies;
mod directories;
pub mod format;
mod history;
mod list;
mod query;
mod reader;

pub(crate) use reader::Databases;

use crate::auth::RequestHead;
use crate::context::Context;
use crate::error::Error;
use crate::names;
use crate::streams::snapshot::chunks::require_support;
use axum::body::Body;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use highwater_node::Handle;
use serde_json::json;

/// Serves an authenticated request.
pub(crate) async fn serve(
    node: Option<&Context<Handle>>,
    databases: Option<&Databases>,
    head: &RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let databases = databases.ok_or_else(|| Error::unsupported("database routes"))?;
    let app = require_support(node)?;
    match head.uri.path() {
        "/v1/databases/commits" => return history::commits(&app.service, databases, head).await,
        "/v1/databases/writers" => return history::writers(&app.service, databases, head).await,
        "/v1/databases/copies" => return copies::exchange(app, head, body).await,
        _ => {}
    }
    let (status, value) = match head.method {
        Method::GET | Method::HEAD => (StatusCode::OK, json!(list::list(app, databases, head).await?)),
        Method::POST => (StatusCode::CREATED, json!(branch::branch(app, databases, head, body).await?)),
        Method::DELETE => (StatusCode::OK, json!({ "path": branch::free_expired(&app.service, head).await? })),
        _ => return Err(Error::method_not_allowed("GET, HEAD, POST")),
    };
    let content_type = (header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok((status, [content_type, (header::CACHE_CONTROL, names::NO_STORE)], format!("{value}\n")).into_response())
}
