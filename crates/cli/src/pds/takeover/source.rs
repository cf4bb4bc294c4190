//! The reference PDS's settings and files.

use super::sqlite::{self, Database};
use crate::exit::{self, Status};
use anyhow::{Context as _, Result, bail};
use highwater_xrpc::takeover::env::{self, Doubt, Variable};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The migrations of each kind of database, as of `@atproto/pds` 0.5.35.
const ACCOUNT_SCHEMA: &[&str] = &["001", "002", "003", "004", "005", "006", "007"];
const SEQUENCER_SCHEMA: &[&str] = &["001"];
const STORE_SCHEMA: &[&str] = &["001"];

pub(super) struct Source {
    pub directory: PathBuf,
    /// The variables that are not empty.
    pub env: BTreeMap<String, String>,
    /// The variables whose value depends on something outside the files.
    pub doubts: BTreeMap<String, Doubt>,
}

fn read_text(path: &Path) -> std::io::Result<String> {
    highwater_client::settings_file::read(path).and_then(highwater_base::text::decode)
}

/// Reads an `env_file`. As in Compose, its variables come from the environment, then `.env`, then its earlier lines.
fn read_variables(path: &Path, directory: &Path) -> Result<BTreeMap<String, Variable>> {
    let shell = |name: &str| {
        let value = std::env::var(name).ok()?;
        Some(Variable { value, doubt: Some(Doubt::Environment(name.to_owned())) })
    };
    let unreadable = |path: &Path| format!("cannot read {}", path.display());
    let text =
        read_text(path).with_context(|| format!("{}; --env-file names the reference's settings", unreadable(path)))?;
    let (project_file, mut project) = (directory.join(".env"), BTreeMap::new());
    if project_file.is_file() && path.canonicalize().ok() != project_file.canonicalize().ok() {
        let text = read_text(&project_file).with_context(|| unreadable(&project_file))?;
        project = env::read(&text, &shell).with_context(|| unreadable(&project_file))?;
    }
    env::read(&text, &|name| shell(name).or_else(|| project.get(name).cloned())).with_context(|| unreadable(path))
}

/// Fails if a Compose file overrides `pds.env`, or has it read in another way.
fn check_compose_files(directory: &Path) -> Result<()> {
    let overrides = |line: &str| {
        let line = line.split('#').next().unwrap_or_default().replace("${PDS_", "").replace("$PDS_", "");
        line.contains("PDS_") || line.contains("format:") && line.contains("raw")
    };
    for stem in ["compose", "compose.override", "docker-compose", "docker-compose.override"] {
        for path in ["yaml", "yml"].map(|extension| directory.join(format!("{stem}.{extension}"))) {
            if let Some(index) = read_text(&path).unwrap_or_default().lines().position(overrides) {
                bail!(
                    "line {} of {} changes the settings of pds.env; write all the settings that the container had to \
                     one file, and name it with --env-file",
                    index + 1,
                    path.display()
                );
            }
        }
    }
    Ok(())
}

impl Source {
    pub fn open(directory: &Path, env_file: Option<&Path>) -> Result<Self> {
        let directory = directory.canonicalize().with_context(|| format!("cannot open {}", directory.display()))?;
        let path = env_file.map_or_else(|| directory.join("pds.env"), Path::to_owned);
        if env_file.is_none() {
            check_compose_files(&directory)?;
        }
        let variables = read_variables(&path, &directory)?;
        let doubts: BTreeMap<_, _> =
            variables.iter().filter_map(|(name, one)| Some((name.clone(), one.doubt.clone()?))).collect();
        let env = variables.into_iter().map(|(name, one)| (name, one.value)).filter(|(_, value)| !value.is_empty());
        Ok(Self { directory, env: env.collect(), doubts })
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

    fn actors(&self) -> PathBuf {
        self.path("PDS_ACTOR_STORE_DIRECTORY").unwrap_or_else(|| self.directory.join("actors"))
    }

    /// The DIDs that have a store, whether or not they have an account.
    pub fn stored_dids(&self) -> BTreeSet<String> {
        let entries = |path: PathBuf| std::fs::read_dir(path).into_iter().flatten().flatten();
        let folders = entries(self.actors()).flat_map(|shard| entries(shard.path()));
        let stores = folders.filter(|folder| folder.path().join("store.sqlite").exists());
        stores.filter_map(|folder| folder.file_name().into_string().ok()).collect()
    }

    pub fn actor_file(&self, did: &str, name: &str) -> PathBuf {
        self.actors().join(format!("{:02x}", Sha256::digest(did)[0])).join(did).join(name)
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
