//! The operations that differ between a server and a bucket. The defaults are a server's, which needs no such step.

use crate::exit::{self, Status};
use anyhow::Result;
use highwater_api::databases::Database;
use highwater_protect::{Contact, Listing};
use std::collections::BTreeSet;
use std::path::Path;

/// One URL on a server or in a bucket.
pub(crate) trait Holder: Sync {
    /// Whether the extension, branches and the `stream` commands work with the URL.
    fn has_server(&self) -> bool;

    /// Fails for a wrong setting or key. An outage or damage is left to the command, which may be able to go on.
    fn contact(&self) -> Result<Contact> {
        Ok(Contact::Untried)
    }

    /// Like [`Self::contact`]. The inner error says why the credentials are refused.
    fn contact_unless_denied(&self) -> Result<Result<Contact, String>>;

    /// Checks that an old writer can be fenced.
    fn probe(&self) -> Result<()> {
        Ok(())
    }

    /// Fails if `--key-file` was given and would encrypt nothing.
    fn refuse_unused_key(&self) -> Result<()>;

    /// Encrypts the streams at and below the URL with another key than `--key-file`.
    fn use_new_key(&self, file: &Path) -> Result<()>;

    /// Catalogs of files are still among the databases of the result.
    fn streams_below(&self) -> Result<Below>;

    /// Adds the contents that [`Self::streams_below`] has left out, or else the reason why they cannot be read.
    fn describe(&self, _databases: &mut [(String, Database)]) {}

    /// The database at the URL itself, with its contents.
    fn database(&self) -> Result<Option<Database>>;

    /// The databases of `db list`, with their contents, sorted.
    fn list(&self) -> Result<Vec<Database>>;

    /// The URL of a result of [`Self::list`].
    fn url_of_listed(&self, database: &Database) -> String;

    /// Reads the root of a stream in a bucket, which the process then remembers.
    fn read_root_ahead(&self) {}

    /// Reads the stream's head, if the process then remembers it for a restore.
    fn read_head_ahead(&self) {}

    fn has_litestream_replica(&self) -> Result<bool> {
        Ok(false)
    }

    /// Lets a stream be created again if only unusable remains of it are left. Returns whether it did.
    fn abandon_remains(&self) -> bool {
        false
    }

    /// Replaces a lost root with one that the stream's other objects show. Returns whether it did.
    fn rebuild_root(&self) -> bool {
        false
    }

    /// The URLs of the databases and catalogs at and below this one whose roots are lost or corrupt.
    fn without_roots(&self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Lets this process read a stream whose root is lost. Returns `false` if it has its root, or still cannot be read.
    fn read_without_root(&self) -> bool {
        false
    }

    /// Whether this process has met damage, even if a restore got around it. A server finds and reports its own.
    fn has_met_damage(&self) -> bool {
        false
    }

    /// Removes what deleted streams have left at and below the URL.
    fn finish_deletions(&self) -> Result<()> {
        Ok(())
    }
}

impl dyn Holder + '_ {
    /// The checks for a URL that is about to be written.
    pub fn check_target(&self) -> Result<()> {
        if self.contact()? == Contact::Responded { self.probe() } else { Ok(()) }
    }

    /// `what` names a feature that a bucket lacks, and `instead` is a sentence about the alternative.
    pub fn require_server(&self, what: &str, instead: &str) -> Result<()> {
        if self.has_server() {
            return Ok(());
        }
        Err(exit::with(Status::Wrong, format!("{what} needs a server, not a bucket. {instead}")))
    }

    pub fn require_extension(&self) -> Result<()> {
        self.require_server("the extension", "Run the program unchanged under `highwater protect` instead")
    }
}

pub(super) fn unusable_new_key(file: &Path, why: &str) -> anyhow::Error {
    exit::with(Status::Wrong, format!("cannot use --new-key-file {}: {why}", file.display()))
}

/// What a URL holds, as that of a directory.
#[derive(Default)]
pub struct Below {
    /// The URL itself is a database.
    pub is_database: bool,
    /// Each with the relative path of its file.
    pub databases: Vec<(String, Database)>,
    /// The relative paths of all other streams. A server lists only databases.
    pub other_streams: Option<BTreeSet<String>>,
    /// The relative paths of the directories whose files are protected. That of the URL itself is empty.
    pub catalogs: BTreeSet<String>,
    /// Those of the databases that have another encryption key than their directory, or none.
    pub other_keys: BTreeSet<String>,
}

impl Below {
    pub fn has_files(&self) -> bool {
        self.catalogs.contains("")
    }

    /// The relative paths of its databases and catalogs.
    pub fn members(&self) -> BTreeSet<String> {
        self.databases.iter().map(|(name, _)| name).chain(&self.catalogs).cloned().collect()
    }

    pub fn into_listing(self) -> Listing {
        let mut listing = Listing::default();
        listing.is_database = self.is_database;
        listing.databases = self.databases.into_iter().map(|(name, _)| name).collect();
        listing.catalogs = self.catalogs;
        listing.other_streams = self.other_streams;
        listing
    }

    pub fn is_directory(&self) -> bool {
        !self.is_database && (self.has_files() || !self.databases.is_empty())
    }
}
