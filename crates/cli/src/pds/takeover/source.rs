//! The reference PDS's settings and files.

use super::sqlite::{self, Database};
use crate::exit::{self, Status};
use anyhow::{Context as _, Result};
use highwater_xrpc::takeover::parse_env;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The migrations of each kind of database, as of `@atproto/pds` 0.5.35.
const ACCOUNT_SCHEMA: &[&str] = &["001", "002", "003", "004", "005", "006", "007"];
const SEQUENCER_SCHEMA: &[&str] = &["001"];
const STORE_SCHEMA: &[&str] = &["001"];

pub(super) struct Source {
    pub directory: PathBuf,
    pub env: BTreeMap<String, String>,
}

impl Source {
    pub fn open(directory: &Path, env_file: Option<&Path>) -> Result<Self> {
        let directory = directory.canonicalize().with_context(|| format!("cannot open {}", directory.display()))?;
        let path = env_file.map_or_else(|| directory.join("pds.env"), Path::to_owned);
        let text = highwater_client::settings_file::read(&path).and_then(highwater_base::text::decode);
        let text =
            text.with_context(|| format!("cannot read {}; --env-file names the reference's settings", path.display()))?;
        Ok(Self { directory, env: parse_env(&text) })
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.env.get(name).map(String::as_str)
    }

    pub fn require(&self, name: &str) -> Result<&str> {
        self.get(name).ok_or_else(|| exit::with(Status::Wrong, format!("the reference's settings lack {name}")))
    }

    /// A configured path. The data directory may have had another path in a container, or on another machine.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        let path = Path::new(self.get(name)?);
        let inside = self.get("PDS_DATA_DIRECTORY").and_then(|data| path.strip_prefix(data).ok());
        Some(self.directory.join(inside.unwrap_or(path)))
    }

    fn shared_databases(&self) -> [PathBuf; 2] {
        [("PDS_ACCOUNT_DB_LOCATION", "account.sqlite"), ("PDS_SEQUENCER_DB_LOCATION", "sequencer.sqlite")]
            .map(|(name, file)| self.path(name).unwrap_or_else(|| self.directory.join(file)))
    }

    pub fn actor_file(&self, did: &str, name: &str) -> PathBuf {
        let actors = self.path("PDS_ACTOR_STORE_DIRECTORY").unwrap_or_else(|| self.directory.join("actors"));
        actors.join(format!("{:02x}", Sha256::digest(did)[0])).join(did).join(name)
    }

    pub fn accounts(&self, scratch: &Path) -> Result<Database> {
        open_known(&self.shared_databases()[0], ACCOUNT_SCHEMA, scratch)
    }

    pub fn sequencer(&self, scratch: &Path) -> Result<Database> {
        open_known(&self.shared_databases()[1], SEQUENCER_SCHEMA, scratch)
    }

    pub fn store(&self, did: &str, scratch: &Path) -> Result<Database> {
        open_known(&self.actor_file(did, "store.sqlite"), STORE_SCHEMA, scratch)
    }

    pub fn check_stopped(&self) -> Result<()> {
        for path in self.shared_databases() {
            if sqlite::is_in_use(&path)? {
                return Err(exit::with(
                    Status::Later,
                    format!("{} is in use; stop the reference PDS first", path.display()),
                ));
            }
        }
        Ok(())
    }

    /// A value that changes whenever the settings, the set of accounts or one of their databases does.
    pub fn fingerprint<'a>(&self, dids: impl Iterator<Item = &'a str>) -> String {
        let mut hasher = blake3::Hasher::new();
        hasher.update(format!("{:?}", self.env).as_bytes());
        for database in dids.map(|did| self.actor_file(did, "store.sqlite")).chain(self.shared_databases()) {
            for path in [sqlite::wal_path(&database), database] {
                let state = path.metadata().ok().map(|file| (file.len(), file.modified().ok()));
                hasher.update(format!("{path:?} {state:?}").as_bytes());
            }
        }
        hasher.finalize().to_string()
    }
}

fn open_known(path: &Path, schema: &[&str], scratch: &Path) -> Result<Database> {
    let database = Database::open(path, scratch)?;
    let applied = database.rows("SELECT name FROM kysely_migration ORDER BY name", |row| Ok(row.text(0)))?;
    let problem = if let Some(name) = applied.iter().find(|name| !schema.contains(&name.as_str())) {
        format!("has the unknown migration {name:?}; it needs a newer Highwater")
    } else if let Some(name) = schema.get(applied.len()) {
        format!("lacks the migration {name:?}; update the reference PDS and start it once")
    } else {
        return Ok(database);
    };
    Err(exit::with(Status::Wrong, format!("{} {problem}", path.display())))
}
