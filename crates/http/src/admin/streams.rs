//! `GET /v1/admin/streams` and `/v1/admin/forks`: a paged list of all streams, and one stream's source and forks.

use crate::admin::manage::{invalid, json_response, with_allowed_methods};
use crate::context::Context;
use crate::core::page_cursor;
use crate::error::Error;
use axum::Router;
use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use axum::routing::get;
use highwater_api::admin::{Forks, ListedStream, StreamPage};
use highwater_node::Handle;
use highwater_stream::machine::Listed;
use serde::Deserialize;

/// A search reads this many pages at most, and then returns a cursor even if it has found nothing.
const SEARCH_PAGES_MAX: usize = 200;

pub(crate) fn routes(context: Context<Handle>) -> Router {
    Router::new()
        .route("/v1/admin/streams", with_allowed_methods("GET", get(list)))
        .route("/v1/admin/forks", with_allowed_methods("GET", get(forks)))
        .with_state(context)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Page {
    cursor: Option<String>,
    limit: Option<usize>,
    #[serde(default)]
    contains: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OneStream {
    path: String,
}

async fn list(app: State<Context<Handle>>, uri: Uri) -> Result<Response, Error> {
    let usage =
        || invalid("the parameters are contains, limit (1 to 1000) and the cursor of the previous page".to_owned());
    let Query(page): Query<Page> = Query::try_from_uri(&uri).map_err(|_| usage())?;
    let limit = Some(page.limit.unwrap_or(100)).filter(|limit| (1..=1_000).contains(limit)).ok_or_else(usage)?;
    let mut next = Some(page_cursor::parse(page.cursor.as_deref().unwrap_or_default()).ok_or_else(usage)?);
    let mut streams = Vec::new();
    for _ in 0..SEARCH_PAGES_MAX {
        let Some(from) = next.filter(|_| streams.len() < limit) else { break };
        let (found, after) = app.service.list_streams(from, limit - streams.len()).await?;
        streams.extend(found.into_iter().filter(|stream| stream.path.contains(&page.contains)).map(describe));
        next = after;
    }
    Ok(json_response(StatusCode::OK, &StreamPage { streams, cursor: next.map(page_cursor::render) }))
}

fn describe(Listed { path, content_type, bytes, closed }: Listed) -> ListedStream {
    ListedStream { path, content_type, bytes, closed }
}

async fn forks(app: State<Context<Handle>>, uri: Uri) -> Result<Response, Error> {
    let Query(OneStream { path }) =
        Query::try_from_uri(&uri).map_err(|_| invalid("the parameter is path".to_owned()))?;
    let family = app.service.family(&path).await??;
    Ok(json_response(StatusCode::OK, &Forks { source: family.source, forks: family.forks }))
}
