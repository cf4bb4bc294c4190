//! Gives a run the executable's servers and buckets.

use crate::db::{bucket, list};
use crate::exit::{self, Status};
use highwater_client::{Nodes, SetupError, UrlError};
use highwater_protect::{Catalog, Contact, Error, Listing};

pub(super) struct Stores {
    pub nodes: Option<Nodes>,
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
        bucket::refuse_unused_key(url).and_then(|()| bucket::contact(url)).map_err(typed)
    }

    fn probe(&self, url: &str) -> Result<(), Error> {
        bucket::probe(url).map_err(typed)
    }

    fn list(&self, url: &str) -> Result<Listing, Error> {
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
