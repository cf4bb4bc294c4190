//! Reads the posts and the profile that an AppView has not indexed yet.

use crate::error::Result;
use crate::takedown;
use bytes::Bytes;
use highwater_host::{Host, List};
use highwater_pds::{AccountId, Micros};
use highwater_repo::data::Encoded;
use highwater_repo::{Cid, Tid};
use serde_json::Value;

const POST: &str = "app.bsky.feed.post";
const PROFILE: &str = "app.bsky.actor.profile/self";
/// Records of every collection count, as on the reference PDS.
const RECORDS_MAX: usize = 10;

pub(super) struct Post {
    pub path: String,
    pub cid: Cid,
    pub written: Micros,
    pub record: Value,
}

#[derive(Default)]
pub(super) struct Local {
    /// Oldest first.
    pub posts: Vec<Post>,
    /// The current profile, new or not.
    pub profile: Value,
    /// When the profile was written, if it is new.
    pub profile_written: Option<Micros>,
}

fn json(record: Bytes) -> Value {
    serde_json::to_value(Encoded(record)).unwrap_or_default()
}

impl Local {
    pub fn since(host: &Host, account: AccountId, indexed: Tid) -> Result<Self> {
        let mut local = Self::default();
        if let Some(records) = host.records_since(account, indexed, RECORDS_MAX)? {
            for recent in records {
                let written = Micros(recent.rev.micros());
                if recent.path == PROFILE {
                    local.profile_written = Some(written);
                } else if recent.path.split('/').next() == Some(POST) {
                    local.posts.push(Post { path: recent.path, cid: recent.cid, written, record: json(recent.record) });
                }
            }
        } else {
            local.posts = posts_by_key(host, account, indexed)?;
            local.profile_written = Some(host.now());
        }
        local.posts.retain(|post| !takedown::hides_record(host, account, &post.path));
        match host.record(account, PROFILE)?.filter(|_| !takedown::hides_record(host, account, PROFILE)) {
            Some((_, record)) => local.profile = json(record),
            None => local.profile_written = None,
        }
        Ok(local)
    }

    /// The time of the oldest new post or profile.
    pub fn oldest(&self) -> Option<Micros> {
        self.posts.iter().map(|post| post.written).chain(self.profile_written).min()
    }
}

/// Without the commits, a post's key is the best evidence of when it was written.
fn posts_by_key(host: &Host, account: AccountId, indexed: Tid) -> Result<Vec<Post>> {
    let list = List {
        collection: POST.into(),
        behind: Some(indexed.to_string()),
        limit: RECORDS_MAX,
        bytes_max: 1 << 20,
        ascending: true,
    };
    let posts = host.list(account, &list)?.records.into_iter().filter_map(|listed| {
        let written = Micros(listed.rkey.parse::<Tid>().ok()?.micros());
        Some(Post { path: format!("{POST}/{}", listed.rkey), cid: listed.cid, written, record: json(listed.record) })
    });
    Ok(posts.collect())
}
