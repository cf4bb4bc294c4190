//! Gives a run the executable's servers and buckets.

use crate::db::holder::{self, Holder};
use crate::db::names::stream_url;
use crate::db::{captured, directory, last_commits, list, rollback};
use crate::exit::{self, Status};
use highwater_client::{Nodes, SetupError, UrlError};
use highwater_protect::files::LastCommits;
use highwater_protect::{Catalog, Config, Contact, Error, Listing};
use highwater_sqlite::capture::WriterStream;
use std::sync::{Once, OnceLock};
use std::thread::Builder;

pub(super) struct Stores {
    nodes: Option<Nodes>,
    /// Refused credentials count as an outage.
    outlasts_refusal: bool,
    /// The first URL that has refused them, and why.
    refusal: OnceLock<(String, String)>,
    /// A start lists its URL twice.
    key_warning: Once,
}

impl Stores {
    pub fn new(config: &Config) -> Self {
        let has_database = || captured::is_captured(&config.path) || directory::inventory(&config.path).is_ok();
        let outlasts_refusal = config.gate.max_wait.is_some() && has_database();
        Self {
            nodes: config.options.nodes.clone(),
            outlasts_refusal,
            refusal: OnceLock::new(),
            key_warning: Once::new(),
        }
    }

    fn holder<'a>(&'a self, url: &'a str) -> Box<dyn Holder + 'a> {
        holder::of(url, self.nodes.as_ref())
    }

    /// Like [`Catalog::check`], but a refusal is no error.
    fn check_despite_refusal(&self, url: &str) -> anyhow::Result<Contact> {
        let contact = self.holder(url).contact_unless_denied()?;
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

impl Catalog for Stores {
    fn check(&self, url: &str) -> Result<Contact, Error> {
        let holder = self.holder(url);
        holder.refuse_unused_key().map_err(typed)?;
        let contact = std::thread::scope(|scope| {
            // The URL's record takes the most requests of all that a start reads. Without a thread, it takes one more.
            let record = format!("{}{}", url.trim_end_matches('/'), WriterStream::SUFFIX);
            drop(Builder::new().spawn_scoped(scope, move || holder::of(&record, None).read_root_ahead()));
            if self.outlasts_refusal { self.check_despite_refusal(url) } else { holder.contact() }
        });
        contact.map_err(typed)
    }

    fn probe(&self, url: &str) -> Result<(), Error> {
        self.holder(url).probe().map_err(typed)
    }

    fn list(&self, url: &str) -> Result<Listing, Error> {
        if let Some((_, why)) = self.refusal.get().filter(|(refused, _)| refused == url) {
            return Err(Error::Unavailable(why.clone()));
        }
        let mut below = list::below_once(url, self.nodes.clone()).map_err(typed)?;
        // No run on this directory has written them, so they must not keep its program from starting.
        let strays = Vec::from_iter(below.databases.extract_if(.., |(name, _)| below.other_keys.contains(name)));
        self.key_warning.call_once(|| {
            for (name, _) in strays {
                let url = stream_url(url, &name);
                eprintln!(
                    "highwater: warning: {url} is left out, because it has another --key-file than its directory"
                );
            }
        });
        Ok(below.into_listing())
    }

    fn has_litestream_replica(&self, url: &str) -> Result<bool, Error> {
        self.holder(url).has_litestream_replica().map_err(typed)
    }

    fn last_commits(&self, url: &str) -> Result<Option<LastCommits>, Error> {
        last_commits::read(url, self.nodes.as_ref()).map(Some).map_err(typed)
    }

    fn finish_rollback(&self, url: &str) -> Result<(), Error> {
        rollback::finish(url, self.nodes.as_ref()).map_err(typed)
    }

    fn rebuild_root(&self, url: &str) -> bool {
        self.holder(url).rebuild_root()
    }

    fn abandon_remains(&self, url: &str) -> bool {
        self.holder(url).abandon_remains()
    }
}
