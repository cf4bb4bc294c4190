//! Read-after-write consistency for proxied reads: adds an account's newest posts and profile to responses from an
//! AppView that has not indexed them yet.

mod local;
mod views;

use crate::call;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::quota::Party;
use axum::body::{Body, to_bytes};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use highwater_pds::Account;
use highwater_repo::Tid;
use local::{Local, Post};
use serde_json::{Value, json};
use views::Views;

const THREAD: &str = "app.bsky.feed.getPostThread";
const AUTHOR_FEED: &str = "app.bsky.feed.getAuthorFeed";
const TIMELINE: &str = "app.bsky.feed.getTimeline";
const PROFILES: [&str; 2] = ["app.bsky.actor.getProfile", "app.bsky.actor.getProfiles"];
const FEEDS: [&str; 4] = ["app.bsky.feed.getActorLikes", AUTHOR_FEED, TIMELINE, THREAD];
/// Responses are buffered only this long after a write. Later, they are streamed and may be compressed.
const RECENT_SECONDS: u64 = 3_600;

/// A request whose response may lack the account's latest writes.
pub(crate) struct Merge {
    nsid: &'static str,
    row: Account,
    query: crate::query::Query,
    party: Party,
}

impl Merge {
    pub fn new(call: &call::Call, nsid: &str, row: &Account) -> Option<Self> {
        let nsid = PROFILES.into_iter().chain(FEEDS).find(|method| *method == nsid)?;
        let is_recent = row.head?.rev.micros() + RECENT_SECONDS * 1_000_000 > call.context.host.now().0;
        (is_recent && call.head.method == axum::http::Method::GET).then(|| Self {
            nsid,
            row: row.clone(),
            query: call.query.clone(),
            party: call.party(),
        })
    }

    /// Returns the response with the local records, or unchanged if they cannot be added.
    pub async fn apply(self, context: &Context, response: Response) -> Result {
        let header = response.headers().get("atproto-repo-rev").and_then(|rev| rev.to_str().ok()?.parse::<Tid>().ok());
        let Some(indexed) = header.filter(|rev| self.row.head.is_some_and(|head| head.rev > *rev)) else {
            return Ok(response);
        };
        let (host, account) = (context.host.clone(), self.row.id);
        let local = call::reading(context, move || Local::since(&host, account, indexed)).await.unwrap_or_default();
        let Some(oldest) = local.oldest() else { return Ok(response) };
        let (mut head, body) = response.into_parts();
        let body =
            to_bytes(body, usize::MAX).await.map_err(|error| Error::new(Name::UpstreamFailure, error.to_string()))?;
        let Some(merged) = self.merge(context, &local, body.clone(), head.status.is_success()).await else {
            return Ok(Response::from_parts(head, body.into()));
        };
        head.status = StatusCode::OK;
        head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let lag_ms = context.host.now().0.saturating_sub(oldest.0) / 1_000;
        head.headers.insert("atproto-upstream-lag", lag_ms.into());
        Ok(Response::from_parts(head, Body::from(merged)))
    }

    async fn merge(&self, context: &Context, local: &Local, body: bytes::Bytes, found: bool) -> Option<String> {
        // For the lookups. The permit of the proxied request has ended with its body.
        let _permit = context.upstream.take(self.party, 1).ok()?;
        let parsed = call::reading(context, move || Ok(serde_json::from_slice(&body).ok())).await.ok()?;
        let mut body: Value = parsed.filter(Value::is_object)?;
        let views = Views::new(context, &self.row, &local.profile);
        if !found {
            if self.nsid != THREAD || body["error"] != "NotFound" {
                return None;
            }
            let thread = self.new_thread(&views, &local.posts).await?;
            body = json!({ "thread": thread });
        }
        match self.nsid {
            THREAD => add_replies(&views, body.get_mut("thread")?, &local.posts).await,
            TIMELINE | AUTHOR_FEED if self.lists_own_posts() => {
                let filter = self.query.optional("filter").ok()?.unwrap_or("posts_with_replies");
                add_to_feed(&views, body.get_mut("feed")?.as_array_mut()?, &local.posts, filter).await;
            }
            _ => {}
        }
        if local.profile_written.is_some() {
            views.update_profiles(&mut body, PROFILES.contains(&self.nsid));
        }
        call::blocking(move || body.to_string()).await.ok()
    }

    /// The thread of a post that the AppView does not know, below the parents that it does.
    async fn new_thread(&self, views: &Views<'_>, posts: &[Post]) -> Option<Value> {
        let (actor, path) = self.query.optional("uri").ok()??.strip_prefix("at://")?.split_once('/')?;
        let post = posts.iter().find(|post| self.is_own(actor) && post.path == path)?;
        let mut thread = thread_node(views.post(post).await);
        if let Some(parent) = post.record["reply"]["parent"]["uri"].as_str() {
            let mut parameters = vec![("uri", parent), ("depth", "0")];
            parameters.extend(self.query.all("parentHeight").map(|height| ("parentHeight", height)));
            let above = views.look_up(THREAD, &parameters).await.unwrap_or_default();
            if let Some(parent) = above.get("thread") {
                thread["parent"] = parent.clone();
            }
        }
        Some(thread)
    }

    fn is_own(&self, actor: &str) -> bool {
        actor == self.row.did.as_str() || actor.eq_ignore_ascii_case(self.row.handle.as_str())
    }

    /// Whether this is the first page of a feed with the account's posts.
    fn lists_own_posts(&self) -> bool {
        matches!(self.query.optional("cursor"), Ok(None))
            && (self.nsid == TIMELINE || self.query.all("actor").any(|actor| self.is_own(actor)))
    }
}

/// Inserts posts by their time, below any pinned one. Those older than the page's last item belong to a later page.
async fn add_to_feed(views: &Views<'_>, feed: &mut Vec<Value>, posts: &[Post], filter: &str) {
    let pinned = feed.iter().take_while(|item| item["reason"]["$type"] == "app.bsky.feed.defs#reasonPin").count();
    let indexed_at = |item: &Value| item["post"]["indexedAt"].as_str().unwrap_or_default().to_owned();
    let page_end = feed[pinned..].last().map(indexed_at).unwrap_or_default();
    for post in posts.iter().rev() {
        let (uri, written) = (views.uri(post), post.written.to_string());
        if written > page_end && passes(filter, &post.record) && feed.iter().all(|item| item["post"]["uri"] != uri) {
            let newer = feed[pinned..].iter().take_while(|item| indexed_at(item) >= written).count();
            let view = views.post(post).await;
            feed.insert(pinned + newer, json!({ "post": view }));
        }
    }
}

fn passes(filter: &str, record: &Value) -> bool {
    match filter {
        "posts_with_replies" => true,
        "posts_with_media" => record["embed"]["images"].is_array() || record["embed"]["media"]["images"].is_array(),
        "posts_with_video" => false,
        _ => record["reply"].is_null(),
    }
}

fn thread_node(post: Value) -> Value {
    Value::from_iter([("$type", "app.bsky.feed.defs#threadViewPost".into()), ("post", post)])
}

/// The node of a post, at or below `node`.
fn find_node<'a>(node: &'a mut Value, uri: &str) -> Option<&'a mut Value> {
    if node["post"]["uri"] == uri {
        return Some(node);
    }
    node.get_mut("replies")?.as_array_mut()?.iter_mut().find_map(|reply| find_node(reply, uri))
}

async fn add_replies(views: &Views<'_>, thread: &mut Value, posts: &[Post]) {
    for post in posts {
        if find_node(thread, &views.uri(post)).is_none()
            && let Some(uri) = post.record["reply"]["parent"]["uri"].as_str()
            && let Some(parent) = find_node(thread, uri)
        {
            let reply = thread_node(views.post(post).await);
            match &mut parent["replies"] {
                Value::Array(replies) => replies.insert(0, reply),
                absent => *absent = json!([reply]),
            }
        }
    }
}
