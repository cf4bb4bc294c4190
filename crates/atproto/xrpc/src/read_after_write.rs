//! Read-after-write consistency for proxied reads: adds an account's newest posts and profile to responses from an
//! AppView that has not indexed them yet.

use crate::call;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::takedown;
use axum::body::{Body, to_bytes};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use highwater_host::{Host, List};
use highwater_pds::Account;
use highwater_repo::Tid;
use highwater_repo::data::Encoded;
use serde_json::{Value, json};

const POST: &str = "app.bsky.feed.post";
const PROFILE: &str = "app.bsky.actor.profile/self";
const THREAD: &str = "app.bsky.feed.getPostThread";
const AUTHOR_FEED: &str = "app.bsky.feed.getAuthorFeed";
const TIMELINE: &str = "app.bsky.feed.getTimeline";
const METHODS: [&str; 5] = ["app.bsky.actor.getProfile", "app.bsky.actor.getProfiles", AUTHOR_FEED, TIMELINE, THREAD];
/// Responses are buffered only this long after a write. Later, they are streamed and may be compressed.
const RECENT_SECONDS: u64 = 3_600;
const POSTS_MAX: usize = 10;

/// A request whose response may lack the account's latest writes.
pub(crate) struct Merge {
    nsid: &'static str,
    row: Account,
    query: crate::query::Query,
    url: String,
}

impl Merge {
    pub fn new(call: &call::Call, nsid: &str, row: &Account) -> Option<Self> {
        let nsid = METHODS.into_iter().find(|method| *method == nsid)?;
        let is_recent = row.head?.rev.micros() + RECENT_SECONDS * 1_000_000 > call.context.host.now().0;
        let url = call.context.options.public_url.clone();
        (is_recent && call.head.method == axum::http::Method::GET).then(|| Self {
            nsid,
            row: row.clone(),
            query: call.query.clone(),
            url,
        })
    }

    /// Returns the response with the local records, or unchanged if they cannot be added.
    pub async fn apply(self, context: &Context, response: Response) -> Result {
        let header = response.headers().get("atproto-repo-rev").and_then(|rev| rev.to_str().ok()?.parse::<Tid>().ok());
        let Some(indexed) = header.filter(|rev| self.row.head.is_some_and(|head| head.rev > *rev)) else {
            return Ok(response);
        };
        let (mut head, body) = response.into_parts();
        let body =
            to_bytes(body, usize::MAX).await.map_err(|error| Error::new(Name::UpstreamFailure, error.to_string()))?;
        let (host, original, found) = (context.host.clone(), body.clone(), head.status.is_success());
        let merged = call::reading(context, move || Ok(self.merge(&host, indexed, &original, found))).await;
        let Ok(Some(merged)) = merged else { return Ok(Response::from_parts(head, body.into())) };
        head.status = StatusCode::OK;
        head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Ok(Response::from_parts(head, Body::from(merged.to_string())))
    }

    fn merge(&self, host: &Host, indexed: Tid, body: &[u8], found: bool) -> Option<Value> {
        let mut body: Value = serde_json::from_slice(body).ok().filter(Value::is_object)?;
        let posts = self.new_posts(host, indexed)?;
        if !found {
            let uri = self.query.optional("uri").ok()??.replace(self.row.handle.as_str(), self.row.did.as_str());
            let post =
                posts.iter().find(|post| self.nsid == THREAD && body["error"] == "NotFound" && post["uri"] == uri)?;
            body = json!({ "thread": thread_node(post) });
        }
        match self.nsid {
            THREAD => add_replies(body.get_mut("thread")?, &posts),
            TIMELINE | AUTHOR_FEED if self.lists_own_posts() => {
                let feed = body.get_mut("feed")?.as_array_mut()?;
                let pinned =
                    feed.iter().take_while(|item| item["reason"]["$type"] == "app.bsky.feed.defs#reasonPin").count();
                let filter = self.query.optional("filter").ok()?.unwrap_or("posts_with_replies");
                for post in posts.iter().filter(|post| passes(filter, post)) {
                    if feed.iter().all(|item| item["post"]["uri"] != post["uri"]) {
                        feed.insert(pinned, json!({ "post": post }));
                    }
                }
            }
            _ => {}
        }
        let profile = host.record(self.row.id, PROFILE).ok()?;
        if let Some((_, record)) = profile.filter(|_| !takedown::hides_record(host, self.row.id, PROFILE)) {
            self.update_profiles(&mut body, &serde_json::to_value(Encoded(record)).ok()?);
        }
        Some(body)
    }

    /// Whether this is the first page of a feed with the account's posts.
    fn lists_own_posts(&self) -> bool {
        let is_own =
            |actor: &str| actor == self.row.did.as_str() || actor.eq_ignore_ascii_case(self.row.handle.as_str());
        matches!(self.query.optional("cursor"), Ok(None))
            && (self.nsid == TIMELINE || self.query.all("actor").any(is_own))
    }

    /// Views of the posts whose keys, which are timestamps, are after the indexed revision. The oldest is first.
    fn new_posts(&self, host: &Host, indexed: Tid) -> Option<Vec<Value>> {
        let list =
            List { collection: POST.into(), behind: None, limit: POSTS_MAX, bytes_max: 1 << 20, ascending: false };
        let mut posts = Vec::new();
        for listed in host.list(self.row.id, &list).ok()?.records.into_iter().rev() {
            let path = format!("{POST}/{}", listed.rkey);
            let Some(written) = listed.rkey.parse::<Tid>().ok().filter(|key| key.micros() >= indexed.micros()) else {
                continue;
            };
            if takedown::hides_record(host, self.row.id, &path) {
                continue;
            }
            let record = serde_json::to_value(Encoded(listed.record)).ok()?;
            let mut post = json!({
                "uri": format!("at://{}/{path}", self.row.did),
                "cid": listed.cid.to_string(),
                "author": { "did": self.row.did.as_str(), "handle": self.row.handle.as_str() },
                "indexedAt": highwater_pds::Micros(written.micros()).to_string(),
                "replyCount": 0, "repostCount": 0, "likeCount": 0, "quoteCount": 0,
            });
            if let Some(embed) = self.embed_view(&record["embed"]) {
                post["embed"] = embed;
            }
            post["record"] = record;
            posts.push(post);
        }
        Some(posts)
    }

    fn blob_url(&self, blob: &Value) -> Option<String> {
        let cid = blob["ref"]["$link"].as_str()?;
        let did = self.row.did.as_str().replace('%', "%25");
        Some(format!("{}/xrpc/com.atproto.sync.getBlob?did={did}&cid={cid}", self.url))
    }

    /// Builds the view of an image or link embed. Other kinds need data that only the AppView has.
    fn embed_view(&self, embed: &Value) -> Option<Value> {
        match embed["$type"].as_str()? {
            "app.bsky.embed.images" => {
                let view = |image: &Value| {
                    let url = self.blob_url(&image["image"])?;
                    Some(json!({ "thumb": url, "fullsize": url, "alt": image["alt"].as_str()? }))
                };
                let images: Option<Vec<Value>> = embed["images"].as_array()?.iter().map(view).collect();
                Some(json!({ "$type": "app.bsky.embed.images#view", "images": images? }))
            }
            "app.bsky.embed.external" => {
                let mut external = embed["external"].as_object()?.clone();
                if let Some(thumb) = external.remove("thumb").and_then(|thumb| self.blob_url(&thumb)) {
                    external.insert("thumb".into(), thumb.into());
                }
                Some(json!({ "$type": "app.bsky.embed.external#view", "external": external }))
            }
            _ => None,
        }
    }

    /// Rewrites every view of the account's own profile.
    fn update_profiles(&self, value: &mut Value, profile: &Value) {
        if value["did"] == self.row.did.as_str() && value["handle"].is_string() {
            let texts = ["displayName", "description"].map(|name| (name, profile[name].as_str().map(str::to_owned)));
            let images = ["avatar", "banner"].map(|name| (name, self.blob_url(&profile[name])));
            let Some(view) = value.as_object_mut() else { return };
            for (name, text) in texts.into_iter().chain(images) {
                match text {
                    Some(text) => view.insert(name.into(), text.into()),
                    None => view.remove(name),
                };
            }
            return;
        }
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.update_profiles(item, profile)),
            Value::Object(fields) => {
                // Records must stay as their authors wrote them.
                for (_, field) in fields.iter_mut().filter(|(name, _)| !["record", "value"].contains(&name.as_str())) {
                    self.update_profiles(field, profile);
                }
            }
            _ => {}
        }
    }
}

fn passes(filter: &str, post: &Value) -> bool {
    match filter {
        "posts_with_replies" => true,
        "posts_with_media" => post["embed"]["images"].is_array(),
        "posts_with_video" => false,
        _ => post["record"]["reply"].is_null(),
    }
}

fn thread_node(post: &Value) -> Value {
    json!({ "$type": "app.bsky.feed.defs#threadViewPost", "post": post, "replies": [] })
}

fn add_replies(node: &mut Value, posts: &[Value]) {
    let Some(uri) = node["post"]["uri"].as_str().map(str::to_owned) else { return };
    let Some(replies) = node.get_mut("replies").and_then(Value::as_array_mut) else { return };
    for post in posts.iter().filter(|post| post["record"]["reply"]["parent"]["uri"] == uri) {
        if replies.iter().all(|reply| reply["post"]["uri"] != post["uri"]) {
            replies.insert(0, thread_node(post));
        }
    }
    for reply in replies {
        add_replies(reply, posts);
    }
}
