//! `GET /v1/admin/streams`: a paged list of all streams.

use crate::admin::manage::{answered, invalid, only};
use crate::context::Context;
use crate::error::Error;
use axum::Router;
use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use axum::routing::get;
use highwater_node::Handle;
use serde::Deserialize;
use serde_json::json;

pub(crate) fn routes(context: Context<Handle>) -> Router {
    Router::new().route("/v1/admin/streams", only("GET", get(list))).with_state(context)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Page {
    cursor: Option<String>,
    limit: Option<usize>,
}

async fn list(app: State<Context<Handle>>, uri: Uri) -> Result<Response, Error> {
    let page = Query::try_from_uri(&uri).ok().and_then(|Query(Page { cursor, limit })| {
        let (group, key) = cursor.as_deref().filter(|cursor| !cursor.is_empty()).unwrap_or("0-0").split_once('-')?;
        Some(((group.parse().ok()?, key.parse().ok()?), limit.unwrap_or(100)))
            .filter(|(_, limit)| (1..=1_000).contains(limit))
    });
    let (from, limit) = page.ok_or_else(|| {
        invalid("the parameters are limit (1 to 1000) and the cursor of the previous page".to_owned())
    })?;
    let (streams, next) = app.service.list_streams(from, limit).await?;
    Ok(answered(
        StatusCode::OK,
        &json!({ "streams": streams, "cursor": next.map(|(group, key)| format!("{group}-{key}")) }),
    ))
}
