//! The entry point for applications.

use crate::durable::DurableStream;
use crate::error::Error;
use crate::exchange::{Client, Options};
use crate::nodes::Nodes;
use crate::queue::{Queues, segment};
use crate::stream::{Create, Stream};
use crate::url::StreamUrl;
use std::sync::Arc;

/// A server or a cluster. Clones share their connections, and any thread can use them.
#[derive(Debug, Clone)]
pub struct Server {
    client: Arc<Client>,
    url: String,
    queues: Queues,
}

impl Server {
    /// The server at a URL such as `http://127.0.0.1:4437`. It connects on the first request.
    ///
    /// Reads `HIGHWATER_TOKEN_FILE`, `HIGHWATER_TOKEN`, `HIGHWATER_CA_FILE` and `HIGHWATER_NODES`.
    /// # Errors
    /// [`Error::Setup`].
    pub fn new(url: &str) -> Result<Self, Error> {
        let nodes = Nodes::from_environment().map_err(|error| Error::Setup(format!("HIGHWATER_NODES: {error}")))?;
        Self::with_client(url, Client::new(Options::from_environment())?.with_nodes(nodes))
    }

    /// As [`Self::new`], with the settings of `client` in place of the environment's.
    /// # Errors
    /// [`Error::Setup`].
    pub fn with_client(url: &str, client: Client) -> Result<Self, Error> {
        let client = Arc::new(client);
        let base = url.trim().trim_end_matches('/');
        let server = Self { queues: Queues::new(Arc::clone(&client), base), client, url: base.to_owned() };
        if server.stream("any").is_err() || url.contains("/v1/stream") {
            let url = crate::redact::redacted(url);
            return Err(Error::Setup(format!("{url:?} is not a server URL; use a form such as http://127.0.0.1:4437")));
        }
        Ok(server)
    }

    /// Creates the stream at a path such as `shop/events`, or opens it if it exists with the same settings.
    /// # Errors
    /// Status 409 if its settings differ. The call is always safe to repeat.
    pub fn create_stream(&self, path: &str, content_type: &str) -> Result<DurableStream, Error> {
        self.create_stream_with(path, &Create { content_type, ..Create::default() })
    }

    /// As [`Self::create_stream`], with all settings.
    /// # Errors
    /// As [`Self::create_stream`].
    pub fn create_stream_with(&self, path: &str, settings: &Create<'_>) -> Result<DurableStream, Error> {
        DurableStream::create(self.stream(path)?, settings)
    }

    /// Opens an existing stream.
    /// # Errors
    /// Status 404 if there is none.
    pub fn open_stream(&self, path: &str) -> Result<DurableStream, Error> {
        DurableStream::open(self.stream(path)?)
    }

    /// The server's queues.
    #[must_use]
    pub fn queues(&self) -> Queues {
        self.queues.clone()
    }

    fn stream(&self, path: &str) -> Result<Stream, Error> {
        let segments = Vec::from_iter(path.trim_matches('/').split('/').map(segment));
        // The final slash makes an empty path invalid.
        let url = StreamUrl::parse(&format!("{}/v1/stream/{}/", self.url, segments.join("/")))?;
        Ok(Stream::new(Arc::clone(&self.client), url))
    }
}
