//! `GET /v1/databases`: a page of the databases that a key may read.

use super::reader::{Databases, Opened};
use crate::auth::Authority;
use crate::context::Context;
use crate::core::page_cursor;
use crate::error::{Code, Error};
use crate::streams::head::DATABASE_CONTENT_TYPE;
use axum::extract::Query;
use axum::http::request::Parts;
use highwater_control::Scope;
use highwater_node::Handle;
use serde::Deserialize;
use serde_json::{Value, json};

/// Databases in one page. Each takes up to three reads.
const LIMIT_MAX: usize = 100;

/// Pages of streams that one request looks through, whatever they hold.
const SCANS_MAX: usize = 200;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Page {
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    cursor: String,
    limit: Option<usize>,
    /// Only this database, without a scan.
    path: Option<String>,
}

pub(super) async fn list(app: &Context<Handle>, databases: &Databases, head: &Parts) -> Result<Value, Error> {
    let authority = Authority::of(head)?;
    authority.permit_anywhere(Scope::Read)?;
    let invalid = || {
        let message =
            format!("the parameters are path, or prefix, limit (1 to {LIMIT_MAX}) and the cursor of the previous page");
        Error::new(Code::InvalidRequest, message)
    };
    let Query(page): Query<Page> = Query::try_from_uri(&head.uri).map_err(|_| invalid())?;
    if let Some(path) = &page.path {
        authority.permit(&[Scope::Read], path)?;
        let is_database = app.service.head(path).await?.is_ok_and(|head| head.content_type == DATABASE_CONTENT_TYPE);
        let found = if is_database { entry(&app.service, databases, authority, path).await? } else { None };
        return Ok(json!({ "databases": found.as_slice(), "cursor": null }));
    }
    let limit = Some(page.limit.unwrap_or(LIMIT_MAX)).filter(|limit| (1..=LIMIT_MAX).contains(limit));
    let limit = limit.ok_or_else(invalid)?;
    let mut next = Some(page_cursor::parse(&page.cursor).ok_or_else(invalid)?);

    let may_read = |path: &str| authority.permit(&[Scope::Read], path).is_ok();
    let mut listed = Vec::new();
    let mut scans = 0;
    while let Some(from) = next.filter(|_| listed.len() < limit && scans < SCANS_MAX) {
        let (streams, after) = app.service.list_streams(from, limit - listed.len()).await?;
        next = after;
        scans += 1;
        for stream in streams {
            let path = stream.path;
            if stream.content_type != DATABASE_CONTENT_TYPE || !path.starts_with(&page.prefix) || !may_read(&path) {
                continue;
            }
            listed.extend(entry(&app.service, databases, authority, &path).await?);
        }
    }
    Ok(json!({ "databases": listed, "cursor": next.map(page_cursor::render) }))
}

/// `None` if it has been deleted.
async fn entry(
    node: &Handle,
    databases: &Databases,
    authority: &Authority,
    path: &str,
) -> Result<Option<Value>, Error> {
    let Ok(family) = node.family(path).await? else { return Ok(None) };
    // One corrupt database must not hide the others.
    let mut entry = match describe(node, databases, path).await {
        Ok(entry) => entry,
        Err(error) => json!({ "error": error.message() }),
    };
    let readable = family.forks.iter().filter(|fork| authority.permit(&[Scope::Read], fork).is_ok());
    entry["owner"] = json!(authority.view.owner_of(path).map(|account| &account.name));
    entry["source"] = json!(family.source);
    entry["branches"] = json!(Vec::from_iter(readable));
    entry["stored_bytes"] = family.stored_bytes.into();
    entry["path"] = path.into();
    Ok(Some(entry))
}

async fn describe(node: &Handle, databases: &Databases, path: &str) -> Result<Value, Error> {
    let opened = Opened::new(node, path).await?;
    databases.parse(node, &opened, |format, database| format.describe(database)).await
}
