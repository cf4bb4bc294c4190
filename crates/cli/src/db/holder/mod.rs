//! What the commands need from the server or the bucket that holds a URL's databases.

mod bucket;
mod interface;
mod other_keys;
pub(super) mod server;

pub(super) use interface::{Below, Holder};

use highwater_bucket::Buckets;
use highwater_client::Nodes;
use highwater_client::backend::Remote;

/// The one place where a command tells a bucket from a server. No request is sent.
pub(super) fn of<'a>(url: &'a str, nodes: Option<&'a Nodes>) -> Box<dyn Holder + 'a> {
    if Remote::of(url).transport.has_server {
        return Box::new(server::OnServer { url, nodes });
    }
    let buckets = Buckets::installed().expect("every command that takes a database's URL is a `WithBucket`");
    Box::new(bucket::InBucket { url, buckets })
}
