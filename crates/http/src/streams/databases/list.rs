//! `GET /v1/databases`: a page of the databases that a key may read.

use super::reader::{Databases, Opened};
use crate::auth::Authority;
use crate::context::Context;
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
}

pub(super) async fn list(app: &Context<Handle>, databases: &Databases, head: &Parts) -> Result<Value, Error> {
    let authority = Authority::of(head)?;
    authority.permit_anywhere(Scope::Read)?;
    let invalid = || {
        let message =
            format!("the parameters are prefix, limit (1 to {LIMIT_MAX}) and the cursor of the previous page");
        Error::new(Code::InvalidRequest, message)
    };
    let Query(page): Query<Page> = Query::try_from_uri(&head.uri).map_err(|_| invalid())?;
    let limit = Some(page.limit.unwrap_or(LIMIT_MAX)).filter(|limit| (1..=LIMIT_MAX).contains(limit));
    let limit = limit.ok_or_else(invalid)?;
    let mut next = Some(parse_cursor(&page.cursor).ok_or_else(invalid)?);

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
            // It may have been deleted since the scan.
            let Ok(family) = app.service.family(&path).await? else { continue };
            // One corrupt database must not hide the others.
            let mut entry = match describe(&app.service, databases, &path).await {
                Ok(entry) => entry,
                Err(error) => json!({ "error": error.message() }),
            };
            entry["owner"] = json!(authority.view.owner_of(&path).map(|account| &account.name));
            entry["source"] = json!(family.source);
            entry["branches"] = json!(Vec::from_iter(family.forks.iter().filter(|fork| may_read(fork))));
            entry["stored_bytes"] = family.stored_bytes.into();
            entry["path"] = path.into();
            listed.push(entry);
        }
    }
    Ok(json!({ "databases": listed, "cursor": next.map(|(group, key)| format!("{group}-{key}")) }))
}

fn parse_cursor(cursor: &str) -> Option<(u32, u64)> {
    if cursor.is_empty() {
        return Some((0, 0));
    }
    let (group, key) = cursor.split_once('-')?;
    Some((group.parse().ok()?, key.parse().ok()?))
}

async fn describe(node: &Handle, databases: &Databases, path: &str) -> Result<Value, Error> {
    let opened = Opened::new(node, path).await?;
    databases.parse(node, &opened, |format, database| format.describe(database)).await
}
