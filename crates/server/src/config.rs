//! The server's settings. One table of keys defines the flags, environment variables, file keys, help and reference
//! page.

mod cluster;
mod listeners;
mod offsite;
mod pds;
mod pds_keys;

pub use cluster::ClusterSettings;
pub use listeners::{ListenerSettings, TlsFiles};
pub use pds::{PdsSettings, load_cipher};

use crate::memory::{self, Memory};
use crate::object_store;
use anyhow::{Context as _, Result, bail};
use highwater_client::settings_file;
use highwater_node::ColdOptions;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

/// One setting.
pub struct Key {
    /// The name in the file, as `table.key` inside a table. The flag uses hyphens, and the environment variable is
    /// `HIGHWATER_` plus the name in capitals.
    pub name: &'static str,
    /// The default value.
    pub default: &'static str,
    /// One line of help.
    pub help: &'static str,
}

/// Every setting of `highwater serve`.
pub fn keys() -> impl Iterator<Item = &'static Key> {
    KEYS.iter().chain(&cluster::KEYS).chain(&offsite::KEYS).chain(&pds_keys::KEYS)
}

/// The top-level settings.
const KEYS: [Key; 21] = [
    Key { name: "data", default: "./highwater-data", help: "Data directory" },
    Key {
        name: "listen",
        default: "127.0.0.1:4437",
        help: "Listen address; a non-loopback address requires API keys, and TLS or a proxy",
    },
    Key {
        name: "tls_certificate",
        default: "",
        help: "PEM file with the certificate chain; reloaded when it changes and on SIGHUP",
    },
    Key { name: "tls_key", default: "", help: "PEM file with the certificate's private key" },
    Key {
        name: "behind_proxy",
        default: "",
        help: "Comma-separated addresses or networks of TLS-terminating proxies. Only they may connect without TLS, \
             and their Forwarded or X-Forwarded-For header is trusted for logs and rate limits",
    },
    Key {
        name: "public_url",
        default: "",
        help: "External URL used in Location headers, such as https://streams.example.com",
    },
    Key {
        name: "cors_origins",
        default: "",
        help: "Comma-separated web origins, in addition to localhost, that may use a server without API keys",
    },
    Key {
        name: "webhook_allow",
        default: "",
        help: "Comma-separated private addresses or networks that subscription webhooks may reach, also without TLS",
    },
    Key {
        name: "cluster_id",
        default: "",
        help: "Start only if the data directory belongs to this cluster; set it on every member, so that a wiped one does not start empty",
    },
    Key { name: "groups", default: "16", help: "Number of Raft groups; fixed when the data directory is created" },
    Key {
        name: "log_bytes_max",
        default: "1073741824",
        help: "Maximum WAL size in bytes before writes wait for a checkpoint",
    },
    Key {
        name: "scrub_bytes_per_second",
        default: "8388608",
        help: "Read rate of the background corruption check, reduced to a quarter under load; 0 disables it",
    },
    Key {
        name: "memory",
        default: "",
        help: "Memory that the server has, such as 512MiB; below 2 GiB its buffers and caches shrink. Without it, \
             the container's limit applies",
    },
    Key {
        name: "hot_metadata_bytes",
        default: "67108864",
        help: "Memory budget for stream metadata in bytes, at least 4 MiB; the rest is loaded on demand",
    },
    Key {
        name: "compaction_bytes_per_second",
        default: "33554432",
        help: "Copy rate for compacting data files that are at least half deleted; 0 disables compaction",
    },
    Key {
        name: "object_store",
        default: "",
        help: "Where to offload old data files: an existing directory (file:///srv/archive) or, in a build with S3 \
             support, s3://bucket/prefix (or gs:// or az://)",
    },
    Key {
        name: "object_store_local_bytes",
        default: "17179869184",
        help: "Bytes of data files to keep locally before offloading the oldest full files",
    },
    Key {
        name: "object_store_bytes_per_second",
        default: "67108864",
        help: "Transfer rate for offloading, verification and compaction; client reads are not limited",
    },
    Key { name: "log", default: "info", help: "Log level: error, warn, info, debug, trace, or a per-module filter" },
    Key { name: "log_format", default: "text", help: "Log format: text or json" },
    Key { name: "log_requests", default: "false", help: "Log every request: true or false" },
];

/// The smallest allowed memory budget for stream metadata, in bytes.
const HOT_METADATA_BYTES_MIN: u64 = 4 << 20;

impl Key {
    /// Whether its flag needs no value.
    pub fn is_boolean(&self) -> bool {
        matches!(self.default, "true" | "false")
    }

    /// Maps the usual spellings of a boolean to `true` and `false`.
    fn normalize(&self, value: String) -> String {
        match value.trim().to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" if self.is_boolean() => "true".to_owned(),
            "false" | "no" | "off" | "0" if self.is_boolean() => "false".to_owned(),
            _ => value,
        }
    }

    /// The flag, without its leading hyphens.
    pub fn flag(&self) -> String {
        self.name.replace(['_', '.'], "-")
    }

    /// The environment variable.
    pub fn variable(&self) -> String {
        format!("HIGHWATER_{}", self.name.replace('.', "_").to_uppercase())
    }
}

/// Where a value comes from; a later one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The default.
    Default,
    /// The file named by `--config`.
    File,
    /// The environment.
    Environment,
    /// The command line.
    Flag,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Default => "default",
            Self::File => "file",
            Self::Environment => "environment",
            Self::Flag => "flag",
        })
    }
}

/// Every setting with its value and where that comes from.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    values: BTreeMap<&'static str, (String, Origin)>,
    /// The `[[listener]]` tables of the file.
    tables: Vec<toml::Table>,
}

impl Settings {
    /// The private networks that webhooks may reach.
    pub fn webhook_allow(&self) -> Result<Vec<highwater_http::Network>> {
        listeners::list(self.text("webhook_allow")).map(|network| network.parse().context("webhook_allow")).collect()
    }

    /// Merges the sources. A flag wins over the environment, then the file, then the default.
    ///
    /// # Errors
    /// If the file has an unknown key, or a value that is neither text nor a number.
    pub fn resolve(
        flags: &BTreeMap<String, String>,
        environment: impl Fn(&str) -> Option<String>,
        file: Option<&toml::Table>,
    ) -> Result<Self> {
        let (file, tables) = file.map(read_file).transpose()?.unwrap_or_default();
        let value = |key: &Key| {
            let candidates = [
                (flags.get(key.name).cloned(), Origin::Flag),
                (environment(&key.variable()), Origin::Environment),
                (file.get(key.name).cloned(), Origin::File),
            ];
            let set =
                candidates.into_iter().find_map(|(value, origin)| value.map(|value| (key.normalize(value), origin)));
            set.unwrap_or_else(|| (key.default.to_owned(), Origin::Default))
        };
        Ok(Self { values: keys().map(|key| (key.name, value(key))).collect(), tables })
    }

    /// Reads the file of `--config`.
    ///
    /// # Errors
    /// If it cannot be read or is not TOML.
    pub fn load_file(path: &Path) -> Result<toml::Table> {
        let text = settings_file::read(path).and_then(highwater_base::text::decode);
        let text = text.with_context(|| format!("cannot read {}", path.display()))?;
        // The parser can take a hundred times the size of its input.
        anyhow::ensure!(text.len() <= 1 << 20, "{} exceeds the limit of 1 MiB for settings", path.display());
        text.parse().with_context(|| format!("{} is not valid TOML", path.display()))
    }

    fn text(&self, name: &str) -> &str {
        self.values.get(name).map_or("", |(value, _)| value)
    }

    fn number<T: TryFrom<u64>>(&self, name: &str) -> Result<T> {
        let (value, origin) = self.values.get(name).with_context(|| format!("unknown setting {name}"))?;
        let number = crate::units::number(name, value);
        let number = number.and_then(|number| T::try_from(number).map_err(|_| crate::units::Invalid::TooLarge));
        number.map_err(|why| anyhow::anyhow!("{name} = {value:?} (from the {origin}): {why}"))
    }

    /// The cluster that the data directory must belong to.
    pub fn cluster_id(&self) -> Option<&str> {
        Some(self.text("cluster_id").trim()).filter(|id| !id.is_empty())
    }

    /// The data directory.
    pub fn data(&self) -> PathBuf {
        PathBuf::from(self.text("data"))
    }

    /// The listeners: the file's tables, or else the one from the top-level settings.
    ///
    /// # Errors
    /// If a listener is invalid.
    pub fn listeners(&self) -> Result<Vec<ListenerSettings>> {
        if self.tables.is_empty() {
            return Ok(vec![ListenerSettings::simple(|name| self.text(name))?]);
        }
        let twice = ListenerSettings::KEYS.into_iter().find_map(|name| {
            let (value, origin) = self.values.get(name)?;
            (*origin != Origin::Default && !value.is_empty()).then_some((name, origin))
        });
        if let Some((name, origin)) = twice {
            bail!(
                "{name} is set by the {origin}, but the configuration file has [[listener]] tables: set it in each \
                 table, or remove the tables"
            );
        }
        let origins = self.text("cors_origins");
        (1..).zip(&self.tables).map(|(number, table)| ListenerSettings::table(number, table, origins)).collect()
    }

    /// Whether lines of the log are JSON.
    ///
    /// # Errors
    /// If it is neither `text` nor `json`.
    pub fn log_is_json(&self) -> Result<bool> {
        match self.text("log_format") {
            "text" => Ok(false),
            "json" => Ok(true),
            other => bail!("log_format = {other:?} is neither text nor json"),
        }
    }

    /// Whether every request is logged.
    ///
    /// # Errors
    /// If it is neither `true` nor `false`.
    pub fn log_requests(&self) -> Result<bool> {
        let text = self.text("log_requests");
        text.parse().ok().with_context(|| format!("log_requests = {text:?} is neither true nor false"))
    }

    /// What is logged.
    pub fn log(&self) -> &str {
        self.text("log")
    }

    /// Raft groups of a new data directory.
    ///
    /// # Errors
    /// If it is not in 1..=1024.
    pub fn groups(&self) -> Result<u32> {
        match self.number("groups")? {
            groups @ 1..=1024 => Ok(groups),
            groups => bail!("groups = {groups} is not between 1 and 1024"),
        }
    }

    /// Bytes that the log may occupy.
    ///
    /// # Errors
    /// If it is below 256 MiB: four segments, so that one can be reclaimed while another is filled.
    pub fn log_bytes_max(&self) -> Result<u64> {
        match self.number("log_bytes_max")? {
            bytes if bytes >= 256 << 20 => Ok(bytes),
            bytes => bail!("log_bytes_max = {bytes} is below {} (256 MiB)", 256 << 20),
        }
    }

    /// Bytes per second that the scrub (the background corruption check) reads.
    ///
    /// # Errors
    /// If it is not a number.
    pub fn scrub_bytes_per_second(&self) -> Result<u64> {
        self.number("scrub_bytes_per_second")
    }

    /// The `memory` setting, or else the container's limit.
    pub(crate) fn memory(&self) -> Result<Memory> {
        let text = self.text("memory").trim();
        if text.is_empty() {
            return Ok(Memory::new(memory::container_limit()));
        }
        match crate::units::size(text).with_context(|| format!("memory = {text:?}"))? {
            bytes if bytes >= memory::BYTES_MIN => Ok(Memory::new(Some(bytes))),
            _ => bail!("memory = {text:?} is below 256 MiB; give a size with its unit, such as 512MiB"),
        }
    }

    /// Whether `memory` or the container's limit reduces the server's budgets.
    #[must_use]
    pub fn is_memory_short(&self) -> bool {
        self.memory().is_ok_and(Memory::is_short)
    }

    /// The memory budget for stream metadata.
    ///
    /// # Errors
    /// If it is not a number, or below 4 MiB. Each group needs memory for its active streams.
    pub fn hot_metadata_bytes(&self) -> Result<u64> {
        match self.number("hot_metadata_bytes")? {
            bytes if self.values["hot_metadata_bytes"].1 == Origin::Default => Ok(self.memory()?.scale(bytes)),
            bytes if bytes >= HOT_METADATA_BYTES_MIN => Ok(bytes),
            bytes => bail!("hot_metadata_bytes = {bytes} is below {HOT_METADATA_BYTES_MIN} (4 MiB)"),
        }
    }

    /// Bytes per second that compaction copies.
    ///
    /// # Errors
    /// If it is not a number.
    pub fn compaction_bytes_per_second(&self) -> Result<u64> {
        self.number("compaction_bytes_per_second")
    }

    /// The object store, if one is set.
    ///
    /// # Errors
    /// If its location or limits are invalid.
    pub fn cold(&self) -> Result<Option<ColdOptions>> {
        let location = self.text("object_store");
        let local_bytes_max = self.number("object_store_local_bytes")?;
        let bytes_per_second = match self.number("object_store_bytes_per_second")? {
            bytes if bytes >= 1 << 20 => bytes,
            bytes => bail!("object_store_bytes_per_second = {bytes} is below {} (1 MiB)", 1 << 20),
        };
        if location.is_empty() {
            return Ok(None);
        }
        let tier = object_store::open(location).context("object_store")?;
        Ok(Some(ColdOptions { local_bytes_max, bytes_per_second, ..ColdOptions::new(tier) }))
    }

    /// The settings as a TOML file, each with its origin.
    pub fn print(&self) -> String {
        let line = |(name, (value, origin)): (&&str, &(String, Origin))| {
            let bare = value.parse::<u64>().is_ok() || value.parse::<bool>().is_ok();
            let value = if bare { value.clone() } else { format!("{value:?}") };
            format!("{name} = {value}  # {origin}\n")
        };
        let of_listeners = |name: &str| !self.tables.is_empty() && ListenerSettings::KEYS.contains(&name);
        let of_pds = self.values.iter().filter_map(|(name, value)| Some((name.strip_prefix(TABLE_PDS)?, value)));
        let of_pds = of_pds.map(|(name, value)| line((&name, value)));
        let plain =
            self.values.iter().filter(|(name, _)| !of_listeners(name) && !name.starts_with(TABLE_PDS)).map(line);
        let keys = plain.chain(std::iter::once("\n[pds]\n".to_owned())).chain(of_pds);
        let tables = self.tables.iter().map(|table| format!("\n[[listener]]  # {}\n{table}", Origin::File));
        keys.chain(tables).collect()
    }
}

/// The prefix of the PDS settings, which have their own table.
const TABLE_PDS: &str = "pds.";

/// The key values and the listener tables in a configuration file.
type FileContent = (BTreeMap<&'static str, String>, Vec<toml::Table>);

fn read_file(table: &toml::Table) -> Result<FileContent> {
    let (mut values, mut tables) = FileContent::default();
    for (name, value) in table {
        if let ("listener", toml::Value::Array(all)) = (name.as_str(), value) {
            for one in all {
                let one = one.as_table().context("listener must be an array of tables: write [[listener]]")?;
                tables.push(one.clone());
            }
            continue;
        }
        if name == "pds" {
            let inside = value.as_table().context("pds must be a table: write [pds], followed by its settings")?;
            for (name, value) in inside {
                let name = format!("{TABLE_PDS}{name}");
                values.insert(find_key(&name)?.name, value_text(&name, value)?);
            }
            continue;
        }
        if name == "listener" {
            bail!("the configuration file has [listener]: write [[listener]], with double brackets");
        }
        values.insert(find_key(name)?.name, value_text(name, value)?);
    }
    Ok((values, tables))
}

fn find_key(name: &str) -> Result<&'static Key> {
    keys().find(|key| key.name == name).with_context(|| {
        let known = keys().map(|key| key.name).collect::<Vec<_>>().join(", ");
        format!("unknown setting {name} in the configuration file; the settings are {known}, and [[listener]]")
    })
}

/// A TOML value as the text of the equivalent flag.
fn value_text(name: &str, value: &toml::Value) -> Result<String> {
    match value {
        toml::Value::String(text) => Ok(text.clone()),
        toml::Value::Integer(number) => Ok(number.to_string()),
        toml::Value::Boolean(flag) => Ok(flag.to_string()),
        toml::Value::Array(items) if items.iter().all(toml::Value::is_str) => {
            Ok(items.iter().filter_map(toml::Value::as_str).collect::<Vec<_>>().join(","))
        }
        _ => bail!(
            "invalid value {value} for {name} in the configuration file; use a string, list of strings, integer or \
             boolean"
        ),
    }
}

#[cfg(test)]
mod reference;

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(flags: &[(&str, &str)], environment: &[(&str, &str)], file: &str) -> Result<Settings> {
        let flags = flags.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let environment: BTreeMap<_, _> = environment.iter().copied().collect();
        let variable = |name: &str| environment.get(name).map(|value| (*value).to_owned());
        Settings::resolve(&flags, variable, Some(&file.parse()?))
    }

    #[test]
    fn precedence_is_flag_environment_file_default() {
        let all = settings(&[("groups", "1")], &[("HIGHWATER_GROUPS", "2")], "groups = 3").unwrap();
        assert_eq!(all.groups().unwrap(), 1);
        let two = settings(&[], &[("HIGHWATER_GROUPS", "2")], "groups = 3").unwrap();
        assert_eq!(two.groups().unwrap(), 2);
        assert_eq!(settings(&[], &[], "groups = 3").unwrap().groups().unwrap(), 3);
        assert_eq!(settings(&[], &[], "").unwrap().groups().unwrap(), 16);
    }

    #[test]
    fn unknown_key_error_lists_the_known_keys() {
        let error = settings(&[], &[], "lisen = \"127.0.0.1:1\"").unwrap_err().to_string();
        assert!(error.contains("lisen") && error.contains("listen"), "{error}");
        let error = settings(&[], &[], "[listener]\naddress = \"127.0.0.1:1\"").unwrap_err().to_string();
        assert!(error.contains("[[listener]]") && error.contains("double brackets"), "{error}");
    }

    #[test]
    fn a_wrong_value_names_its_setting_and_its_origin() {
        let all = settings(&[], &[("HIGHWATER_GROUPS", "many")], "").unwrap();
        let error = all.groups().unwrap_err().to_string();
        assert!(error.contains("groups") && error.contains("environment"), "{error}");
        assert!(settings(&[("groups", "0")], &[], "").unwrap().groups().is_err());
        assert!(settings(&[("log_bytes_max", "1")], &[], "").unwrap().log_bytes_max().is_err());
        assert!(settings(&[("hot_metadata_bytes", "1048576")], &[], "").unwrap().hot_metadata_bytes().is_err());
    }

    #[test]
    fn the_printed_settings_are_a_file_that_sets_the_same() {
        let all = settings(&[("groups", "4")], &[("HIGHWATER_LOG", "debug")], "listen = \"[::1]:9\"").unwrap();
        let again = settings(&[], &[], &all.print()).unwrap();
        assert_eq!((again.groups().unwrap(), again.log()), (4, "debug"));
        assert_eq!(again.listeners().unwrap()[0].address, "[::1]:9");
        let tables = "log_requests = true\n[[listener]]\naddress = \"[::1]:9\"\nservices = [\"admin\"]\n\
                      [[listener]]\naddress = \"127.0.0.1:1\"\nbehind_proxy = [\"10.0.0.0/8\", \"fd00::1\"]\n";
        let all = settings(&[], &[], tables).unwrap();
        let again = settings(&[], &[], &all.print()).unwrap();
        assert_eq!(again.listeners().unwrap(), all.listeners().unwrap());
        assert!(again.log_requests().unwrap());
    }
}
