//! Gives a run the executable's servers and buckets.

use crate::db::{bucket, captured, directory, list};
use crate::exit::{self, Status};
use highwater_client::code::{Code, Coded as _};
use highwater_client::{Nodes, SetupError, UrlError};
use highwater_protect::{Catalog, Config, Contact, Error, Listing};
use highwater_sqlite::capture::{Options, WriterStream};
use std::sync::OnceLock;
use std::time::Duration;

/// How long a server may take to refuse a key.
const REFUSAL_PATIENCE: Duration = Duration::from_secs(2);

pub(super) struct Stores {
    nodes: Option<Nodes>,
    /// Refused credentials count as an outage.
    outlasts_refusal: bool,
    /// The first URL that has refused them, and why.
    refusal: OnceLock<(String, String)>,
}

impl Stores {
    pub fn new(config: &Config) -> Self {
        let has_database = || captured::is_captured(&config.path) || directory::inventory(&config.path).is_ok();
        let outlasts_refusal = config.gate.max_wait.is_some() && has_database();
        Self { nodes: config.options.nodes.clone(), outlasts_refusal, refusal: OnceLock::new() }
    }

    /// Like [`Catalog::check`], but a refusal is no error.
    fn check_despite_refusal(&self, url: &str) -> anyhow::Result<Contact> {
        let contact = match bucket::holding(url) {
            Some(_) => bucket::contact_unless_denied(url)?,
            None => {
                let options = Options { nodes: self.nodes.clone(), timeout: Duration::ZERO, ..Options::default() };
                match WriterStream::new(url, &options, REFUSAL_PATIENCE).and_then(|stream| stream.read()) {
                    Err(error) if error.kind() == Code::Unauthorized => Err(error.to_string()),
                    _ => Ok(Contact::Untried),
                }
            }
        };
        Ok(contact.unwrap_or_else(|why| {
            eprintln!("highwater: warning: {url} refuses the credentials, so nothing is replicated for now: {why}");
            self.refusal.get_or_init(|| (url.trim_end_matches('/').to_owned(), why));
            Contact::Failed
        }))
    }
}

/// Keeps the error's exit status.
fn typed(error: anyhow::Error) -> Error {
    let text = exit::with_causes(&error);
    match exit::status_of(&error) {
        Some(Status::Later) => Error::Unavailable(text),
        Some(Status::Wrong) => Error::Usage(text),
        None if error.is::<SetupError>() || error.is::<UrlError>() => Error::Usage(text),
        _ => Error::Other(text),
    }
}

pub(crate) fn listing(below: list::Below) -> Listing {
    let mut listing = Listing::default();
    listing.is_database = below.is_database;
    listing.databases = below.databases.into_iter().map(|(name, _)| name).collect();
    listing.catalogs = below.catalogs;
    listing.other_streams = below.other_streams;
    listing
}

impl Catalog for Stores {
    fn check(&self, url: &str) -> Result<Contact, Error> {
        bucket::refuse_unused_key(url).map_err(typed)?;
        let contact = if self.outlasts_refusal { self.check_despite_refusal(url) } else { bucket::contact(url) };
        contact.map_err(typed)
    }

    fn probe(&self, url: &str) -> Result<(), Error> {
        bucket::probe(url).map_err(typed)
    }

    fn list(&self, url: &str) -> Result<Listing, Error> {
        if let Some((_, why)) = self.refusal.get().filter(|(refused, _)| refused == url) {
            return Err(Error::Unavailable(why.clone()));
        }
        list::below(url, self.nodes.clone()).map(listing).map_err(typed)
    }

    fn has_litestream_replica(&self, url: &str) -> Result<bool, Error> {
        let Some(buckets) = bucket::holding(url) else { return Ok(false) };
        match buckets.has_litestream_replica(url) {
            Err(error) if error.is_temporary() => Err(typed(bucket::failure(url, &error))),
            // A folder there that this user cannot read is no sign of a replica.
            found => Ok(found.unwrap_or(false)),
        }
    }

    fn abandon_remains(&self, url: &str) -> bool {
        // The start meets a failure again, and may be able to go on.
        bucket::holding(url).is_some_and(|buckets| buckets.abandon_if_root_is_lost(url).unwrap_or(false))
    }
}
