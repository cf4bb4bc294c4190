//! Builds the views that an AppView would serve of an account's posts and profile.
//!
//! Source: the lexicons `app.bsky.feed.defs` and `app.bsky.embed.*`.

use super::local::Post;
use crate::context::Context;
use crate::jose::SERVICE_SECONDS_MAX;
use crate::server::service_token;
use axum::body::Body;
use axum::http::{Request, header};
use highwater_http::outbound::Limits;
use highwater_pds::Account;
use serde_json::{Value, json};
use std::time::Duration;

/// The time for all the lookups of one response.
const LOOKUPS_MS: u64 = 5_000;
const LOOKUP_BYTES_MAX: u64 = 1 << 20;

pub(super) struct Views<'a> {
    context: &'a Context,
    row: &'a Account,
    profile: &'a Value,
    deadline_ms: u64,
}

/// Drops the null fields, which the lexicons do not allow.
fn present(mut view: Value) -> Value {
    if let Some(fields) = view.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    view
}

fn typed(view: &Value, name: &str) -> Option<Value> {
    let mut fields = view.as_object()?.clone();
    fields.insert("$type".into(), name.into());
    Some(fields.into())
}

impl<'a> Views<'a> {
    pub fn new(context: &'a Context, row: &'a Account, profile: &'a Value) -> Self {
        Self { context, row, profile, deadline_ms: context.clock.monotonic() + LOOKUPS_MS }
    }

    /// Queries the configured AppView as the account.
    pub async fn look_up(&self, method: &str, parameters: &[(&str, &str)]) -> Option<Value> {
        let Self { context, row, .. } = self;
        let appview = context.services.appview.as_ref()?;
        let timeout = Duration::from_millis(self.deadline_ms.checked_sub(context.clock.monotonic())?);
        let token =
            service_token(context, row, &appview.did, Some(method), context.seconds() + SERVICE_SECONDS_MAX).ok()?;
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
        let request = Request::get(format!("{}/xrpc/{method}?{query}", appview.url));
        let request = request.header(header::AUTHORIZATION, format!("Bearer {token}")).body(Body::empty()).ok()?;
        let limits = Limits { timeout, response_bytes_max: LOOKUP_BYTES_MAX };
        let response = context.services.configured.fetch(request, limits).await.ok()?;
        serde_json::from_slice(response.body()).ok().filter(|_| response.status().is_success())
    }

    pub fn uri(&self, post: &Post) -> String {
        format!("at://{}/{}", self.row.did, post.path)
    }

    pub async fn post(&self, post: &Post) -> Value {
        let mut author = json!({ "did": self.row.did.as_str(), "handle": self.row.handle.as_str() });
        self.update_profiles(&mut author, false);
        let embed = self.embed(&post.record["embed"]).await;
        present(json!({
            "uri": self.uri(post), "cid": post.cid.to_string(), "author": author, "record": post.record, "embed": embed,
            "indexedAt": post.written.to_string(), "replyCount": 0, "repostCount": 0, "likeCount": 0, "quoteCount": 0,
        }))
    }

    fn blob_url(&self, blob: &Value) -> Option<String> {
        let cid = blob["ref"]["$link"].as_str().or(blob["cid"].as_str())?;
        let did = self.row.did.as_str().replace('%', "%25");
        Some(format!("{}/xrpc/com.atproto.sync.getBlob?did={did}&cid={cid}", self.context.options.public_url))
    }

    async fn embed(&self, embed: &Value) -> Option<Value> {
        match embed["$type"].as_str()? {
            "app.bsky.embed.record" => self.quote(embed).await,
            "app.bsky.embed.recordWithMedia" => {
                let media = self.media(&embed["media"])?;
                let record = self.quote(&embed["record"]).await?;
                Some(json!({ "$type": "app.bsky.embed.recordWithMedia#view", "record": record, "media": media }))
            }
            _ => self.media(embed),
        }
    }

    /// Images or a link card. A video has no view until another service has transcoded it.
    fn media(&self, embed: &Value) -> Option<Value> {
        match embed["$type"].as_str()? {
            "app.bsky.embed.images" => {
                let view = |image: &Value| {
                    let (url, alt) = (self.blob_url(&image["image"])?, image["alt"].as_str()?);
                    Some(present(
                        json!({ "thumb": url, "fullsize": url, "alt": alt, "aspectRatio": image["aspectRatio"] }),
                    ))
                };
                let images: Option<Vec<Value>> = embed["images"].as_array()?.iter().map(view).collect();
                Some(json!({ "$type": "app.bsky.embed.images#view", "images": images? }))
            }
            "app.bsky.embed.external" => {
                let link = &embed["external"];
                let external = present(json!({
                    "uri": link["uri"].as_str()?, "title": link["title"], "description": link["description"],
                    "thumb": self.blob_url(&link["thumb"]),
                }));
                Some(json!({ "$type": "app.bsky.embed.external#view", "external": external }))
            }
            _ => None,
        }
    }

    /// A quoted post, feed or list. `None` if the lookup fails, because the record may well exist.
    async fn quote(&self, embed: &Value) -> Option<Value> {
        let uri = embed["record"]["uri"].as_str()?;
        let found = match uri.strip_prefix("at://")?.split('/').nth(1)? {
            "app.bsky.feed.post" => {
                self.look_up("app.bsky.feed.getPosts", &[("uris", uri)]).await?["posts"].get(0).map(quoted_post)
            }
            "app.bsky.feed.generator" => {
                let feed = self.look_up("app.bsky.feed.getFeedGenerator", &[("feed", uri)]).await?;
                typed(&feed["view"], "app.bsky.feed.defs#generatorView")
            }
            "app.bsky.graph.list" => {
                let list = self.look_up("app.bsky.graph.getList", &[("list", uri), ("limit", "1")]).await?;
                typed(&list["list"], "app.bsky.graph.defs#listView")
            }
            _ => None,
        };
        let absent = || json!({ "$type": "app.bsky.embed.record#viewNotFound", "uri": uri, "notFound": true });
        Some(json!({ "$type": "app.bsky.embed.record#view", "record": found.unwrap_or_else(absent) }))
    }

    /// Rewrites every view of the account's own profile. Only a detailed one has a description and a banner.
    pub fn update_profiles(&self, value: &mut Value, is_detailed: bool) {
        if value["did"] == self.row.did.as_str() && value["handle"].is_string() {
            value["displayName"] = self.profile["displayName"].as_str().into();
            value["avatar"] = self.blob_url(&self.profile["avatar"]).into();
            if is_detailed {
                value["description"] = self.profile["description"].as_str().into();
                value["banner"] = self.blob_url(&self.profile["banner"]).into();
            }
            *value = present(value.take());
            return;
        }
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.update_profiles(item, is_detailed)),
            Value::Object(fields) => {
                // Records must stay as their authors wrote them.
                for (_, field) in fields.iter_mut().filter(|(name, _)| !["record", "value"].contains(&name.as_str())) {
                    self.update_profiles(field, is_detailed);
                }
            }
            _ => {}
        }
    }
}

fn quoted_post(post: &Value) -> Value {
    present(json!({
        "$type": "app.bsky.embed.record#viewRecord", "uri": post["uri"], "cid": post["cid"], "author": post["author"],
        "value": post["record"], "labels": post["labels"], "embeds": post.get("embed").map(|embed| [embed]),
        "indexedAt": post["indexedAt"],
    }))
}
