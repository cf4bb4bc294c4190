//! The `[pds]` settings and their validation.

mod services;

use super::Settings;
use anyhow::{Context as _, Result, bail};
use highwater_client::settings_file;
use highwater_disk::OsDisk;
use highwater_host::SecretCipher;
use highwater_host::key_file::KeyFile;
use highwater_pds::names::Zone;
use highwater_xrpc::Services;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Reads the key that encrypts the signing keys, from the file that `pds.encryption_file` names.
pub fn load_cipher(path: &Path) -> Result<Arc<dyn SecretCipher>> {
    let key = KeyFile::read(&OsDisk::new(), path).context("pds.encryption_file")?;
    Ok(Arc::new(key))
}

/// The minimum event retention size, which must hold the events of one restore.
const EVENTS_BYTES_MIN: u64 = 64 << 20;

/// The allowed range of the blob size limit: from a phone photo to the largest size that memory and timeouts are
/// designed for.
const BLOB_BYTES: std::ops::RangeInclusive<u64> = 1 << 20..=1 << 30;

/// The validated PDS settings.
#[derive(Debug, Clone)]
pub struct PdsSettings {
    /// The zone (the domain under which account names are allocated), if one is set.
    pub zone: Option<Zone>,
    /// Further domains for handles, without leading dots.
    pub handle_domains: Vec<String>,
    /// The public URL, without a trailing slash.
    pub url_public: Option<String>,
    /// The operator's contact address.
    pub contact: Option<String>,
    /// The admin password file.
    pub admin_password_file: Option<PathBuf>,
    /// Whether accounts are announced only on their first write.
    pub on_first_write: bool,
    /// Seconds for which events are kept.
    pub events_seconds: u64,
    /// The size limit for retained events.
    pub events_bytes_max: u64,
    /// The blob size limit.
    pub blob_bytes_max: u64,
    /// The key file that encrypts secrets.
    pub encryption_file: Option<PathBuf>,
    /// The file outside the data directory that records the highest sequence number and revision issued.
    pub witness_path: Option<PathBuf>,
    /// The relays' URLs, without a trailing slash.
    pub relays: Vec<String>,
    /// Whether to check the relays at every startup.
    pub check_on_boot: bool,
    /// The relays' account limit.
    pub account_limit: u64,
    /// The rate limits, if enabled: requests per five minutes, points per hour and per day, and logins per five
    /// minutes.
    pub rates: Option<[u64; 4]>,
    /// Proxying, identity resolution, lexicons and the blob quota.
    pub services: Services,
}

impl PdsSettings {
    /// The configured zone, or else `localhost` with the port of a loopback listener. With neither, accounts could not
    /// be resolved and this is `None`.
    #[must_use]
    pub fn zone_at(&self, local: Option<SocketAddr>) -> Option<Zone> {
        self.zone.clone().or_else(|| format!("localhost:{}", local?.port()).parse().ok())
    }

    /// Whether the PDS is meant to be reachable from other machines.
    #[must_use]
    pub fn is_public(&self) -> bool {
        self.url_public.is_some() || self.zone.as_ref().is_some_and(|zone| zone.host() != "localhost")
    }

    /// Checks the files that startup will read.
    ///
    /// # Errors
    /// A file is missing, unreadable or empty.
    pub fn check_files(&self) -> Result<()> {
        let read =
            [("pds.admin_password_file", &self.admin_password_file), ("pds.encryption_file", &self.encryption_file)];
        for (name, path) in read {
            let Some(path) = path else { continue };
            let bytes =
                settings_file::read(path).with_context(|| format!("{name} = {} cannot be read", path.display()))?;
            if bytes.trim_ascii().is_empty() {
                bail!("{name} = {} is empty", path.display());
            }
        }
        if let Some(path) = &self.encryption_file {
            load_cipher(path)?;
        }
        let folder = |path: &Path| path.parent().filter(|parent| !parent.as_os_str().is_empty()).map(Path::to_path_buf);
        if let Some(path) = &self.witness_path
            && let Some(folder) = folder(path)
            && !folder.is_dir()
        {
            bail!("pds.witness_path = {}: the parent directory does not exist; create it", path.display());
        }
        Ok(())
    }

    /// Warnings about settings that are valid but suspicious.
    #[must_use]
    pub fn notes(&self, data: &Path) -> Vec<String> {
        let mut notes = Vec::new();
        if self.check_on_boot && self.relays.is_empty() {
            notes.push("pds.check_on_boot is true, but pds.relays is empty".to_owned());
        }
        let outside = [("pds.encryption_file", &self.encryption_file), ("pds.witness_path", &self.witness_path)];
        for (name, path) in outside {
            let inside = path.as_ref().filter(|path| is_inside(path, data));
            notes.extend(inside.map(|path| {
                let (path, data) = (path.display(), data.display());
                format!(
                    "{name} = {path} is inside the data directory {data} and would be backed up and restored with \
                     it; keep it elsewhere"
                )
            }));
        }
        let endpoint = self.zone.as_ref().map(Zone::endpoint);
        if let (Some(url), Some(endpoint)) = (&self.url_public, endpoint)
            && *url != endpoint
        {
            notes.push(format!(
                "pds.public_url ({url}) differs from the zone's URL ({endpoint}); DID documents use pds.public_url"
            ));
        }
        notes
    }
}

/// Whether `path` is inside `directory`. A path that does not exist yet is resolved through its ancestors.
fn is_inside(path: &Path, directory: &Path) -> bool {
    let real = |path: &Path| std::fs::canonicalize(path).ok();
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    real(parent).zip(real(directory)).is_some_and(|(parent, directory)| parent.starts_with(directory))
}

impl Settings {
    /// Returns the PDS settings, or `None` if the PDS is disabled.
    ///
    /// # Errors
    /// A setting is invalid.
    pub fn pds(&self) -> Result<Option<PdsSettings>> {
        let zone = Some(self.text("pds.zone")).filter(|text| !text.is_empty());
        let path = |name: &str| Some(self.text(name)).filter(|text| !text.is_empty()).map(PathBuf::from);
        let settings = PdsSettings {
            zone: zone.map(|text| text.parse::<Zone>().context("pds.zone")).transpose()?,
            handle_domains: self.pds_list("pds.handle_domains").map(handle_domain).collect::<Result<_>>()?,
            url_public: self.pds_url("pds.public_url")?,
            contact: match self.text("pds.contact") {
                "" => None,
                text if is_email(text) => Some(text.to_owned()),
                text => bail!("pds.contact = {text:?} is not an email address such as admin@example.com"),
            },
            admin_password_file: path("pds.admin_password_file"),
            on_first_write: match self.text("pds.announce") {
                "on-activation" => false,
                "on-first-write" => true,
                other => bail!("pds.announce = {other:?} is neither on-activation nor on-first-write"),
            },
            events_seconds: match self.number("pds.events_hours")? {
                hours @ 1..=8_760 => hours * 3_600,
                hours => bail!("pds.events_hours = {hours} is not between 1 and 8760 (one year)"),
            },
            events_bytes_max: match self.number("pds.events_bytes_max")? {
                bytes if bytes >= EVENTS_BYTES_MIN => bytes,
                bytes => bail!("pds.events_bytes_max = {bytes} is below {EVENTS_BYTES_MIN} (64 MiB)"),
            },
            blob_bytes_max: match self.number("pds.blob_bytes_max")? {
                bytes if BLOB_BYTES.contains(&bytes) => bytes,
                bytes => {
                    bail!("pds.blob_bytes_max = {bytes} is not between {} (1 MiB) and {} (1 GiB)", 1 << 20, 1 << 30)
                }
            },
            encryption_file: path("pds.encryption_file"),
            witness_path: path("pds.witness_path"),
            services: self.pds_services()?,
            relays: self.pds_relays()?,
            check_on_boot: self.boolean("pds.check_on_boot")?,
            account_limit: match self.number("pds.account_limit")? {
                0 => bail!("pds.account_limit = 0: it must be at least 1; relays allow 100 by default"),
                limit => limit,
            },
            rates: if self.boolean("pds.rate_limits")? {
                const RATES: [&str; 4] =
                    ["pds.requests_per_5_min", "pds.points_per_hour", "pds.points_per_day", "pds.sessions_per_5_min"];
                let mut rates = [0; 4];
                for (rate, name) in rates.iter_mut().zip(RATES) {
                    *rate = self.number(name)?;
                    if *rate == 0 {
                        bail!("{name} = 0 would reject every request; set pds.rate_limits = false to disable limits");
                    }
                }
                Some(rates)
            } else {
                None
            },
        };
        let local = settings.zone.as_ref().is_none_or(|zone| zone.host() == "localhost");
        if let Some(url) = settings.url_public.as_ref().filter(|url| url.starts_with("http://") && !local) {
            bail!("pds.public_url = {url:?} must use https:// unless the zone is localhost");
        }
        Ok(self.boolean("pds.enabled")?.then_some(settings))
    }

    fn boolean(&self, name: &str) -> Result<bool> {
        let text = self.text(name);
        text.parse().ok().with_context(|| format!("{name} = {text:?} is neither true nor false"))
    }

    fn pds_url(&self, name: &str) -> Result<Option<String>> {
        let text = self.text(name);
        if text.is_empty() {
            return Ok(None);
        }
        origin(text)
            .map(Some)
            .with_context(|| format!("{name} = {text:?} is not a URL such as https://pds.example.com"))
    }

    fn pds_list(&self, name: &str) -> impl Iterator<Item = &str> {
        self.text(name).split(',').map(str::trim).filter(|text| !text.is_empty())
    }

    fn pds_relays(&self) -> Result<Vec<String>> {
        let texts = self.pds_list("pds.relays");
        let url = |text: &str| {
            let relay = origin(text);
            relay.with_context(|| format!("pds.relays: {text:?} is not a relay URL such as https://bsky.network"))
        };
        texts.map(url).collect()
    }
}

fn handle_domain(text: &str) -> Result<String> {
    let domain = text.trim_start_matches('.').to_ascii_lowercase();
    if !highwater_repo::syntax::is_handle(&format!("name.{domain}")) {
        bail!("pds.handle_domains: {text:?} is not a domain such as example.com");
    }
    Ok(domain)
}

/// Whether `text` could be an email address. The part before the last @ is not validated.
fn is_email(text: &str) -> bool {
    let spaced = text.contains(|c: char| c.is_whitespace() || c.is_control());
    text.rsplit_once('@').is_some_and(|(name, host)| !name.is_empty() && !host.is_empty() && !spaced)
}

/// Parses a URL with only a scheme, a host and an optional port, and drops a trailing slash.
fn origin(text: &str) -> Option<String> {
    let url = text.trim_end_matches('/');
    let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"))?;
    let sound = !host.is_empty() && !host.contains(['/', '?', '#', '@', ' ']);
    sound.then(|| url.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_disk::{OsDisk, SystemRandom};
    use highwater_host::key_file::KeyFile;

    fn pds(file: &str) -> Result<Option<PdsSettings>> {
        Settings::resolve(&Default::default(), |_| None, Some(&file.parse()?))?.pds()
    }

    #[track_caller]
    fn assert_rejected(file: &str, words: &[&str]) {
        let error = format!("{:#}", pds(file).expect_err(file));
        assert!(words.iter().all(|word| error.contains(word)), "{file}: {error}");
    }

    #[test]
    fn default_zone_is_localhost_with_the_listener_port() {
        let settings = pds("").unwrap().unwrap();
        assert!(!settings.is_public() && settings.relays.is_empty() && !settings.check_on_boot);
        assert_eq!((settings.events_seconds, settings.rates), (72 * 3_600, Some([3_000, 5_000, 35_000, 30])));
        let zone = |address: &str| settings.zone_at(Some(address.parse().unwrap())).unwrap().to_string();
        assert_eq!(zone("127.0.0.1:4437"), "localhost:4437");
        assert!(settings.zone_at(None).is_none(), "there is no default zone without a listener address");
        assert!(pds("[pds]\nenabled = false").unwrap().is_none());
    }

    #[test]
    fn zone_makes_the_pds_public() {
        let file = "[pds]\nzone = \"pds.example.com\"\nrelays = [\"https://bsky.network/\", \"http://localhost:7\"]\n\
                    announce = \"on-first-write\"\nrate_limits = false\ncheck_on_boot = true";
        let settings = pds(file).unwrap().unwrap();
        assert!(settings.is_public() && settings.on_first_write && settings.check_on_boot);
        assert_eq!(settings.relays, ["https://bsky.network", "http://localhost:7"]);
        assert_eq!(settings.zone_at(None).unwrap().endpoint(), "https://pds.example.com");
        assert_eq!(settings.rates, None);
        assert!(!pds("[pds]\nzone = \"localhost:4437\"").unwrap().unwrap().is_public());
    }

    #[test]
    fn invalid_setting_is_reported_by_name() {
        for zone in
            ["pds", "pds.example.com:443", "https://pds.example.com", "127.0.0.1", "pds_.example.com", "localhost"]
        {
            assert_rejected(&format!("[pds]\nzone = {zone:?}"), &["pds.zone", zone, "two labels"]);
        }
        assert_rejected("[pds]\npublic_url = \"pds.example.com\"", &["pds.public_url", "https://"]);
        assert_rejected(
            "[pds]\nzone = \"a.example\"\npublic_url = \"http://a.example\"",
            &["pds.public_url", "must use https://"],
        );
        assert_rejected("[pds]\nrelays = \"bsky.network\"", &["pds.relays", "https://bsky.network"]);
        assert_rejected("[pds]\nrelays = \"https://a.example/xrpc\"", &["pds.relays"]);
        assert_rejected("[pds]\nannounce = \"never\"", &["pds.announce", "on-first-write"]);
        for name in [
            "appview_url",
            "appview_did",
            "plc_url",
            "name_servers",
            "outbound_allow",
            "proxy_timeout_seconds",
            "proxy_bytes_max",
            "lexicons",
        ] {
            assert_rejected(&format!("[pds]\n{name} = \"0\""), &[name]);
        }
        assert_rejected("[pds]\nevents_hours = 0", &["pds.events_hours"]);
        assert_rejected("[pds]\nevents_bytes_max = 1", &["pds.events_bytes_max", "64 MiB"]);
        assert_rejected("[pds]\nblob_bytes_max = 2000000000", &["pds.blob_bytes_max", "1 GiB"]);
        assert_rejected("[pds]\naccount_limit = -1", &["pds.account_limit", "whole number"]);
        assert_rejected("[pds]\naccount_limit = 0", &["pds.account_limit", "at least 1"]);
        for contact in ["hello", "@example.com", "a@", "a b@example.com"] {
            assert_rejected(&format!("[pds]\ncontact = {contact:?}"), &["pds.contact", "mail address"]);
        }
        for rate in ["requests_per_5_min", "points_per_hour", "points_per_day", "sessions_per_5_min"] {
            assert_rejected(&format!("[pds]\n{rate} = 0"), &[rate, "pds.rate_limits = false"]);
            assert!(
                pds(&format!("[pds]\nrate_limits = false\n{rate} = 0")).is_ok(),
                "{rate} should be ignored when rate limits are off"
            );
        }
        assert_rejected("[pds]\nenabled = \"maybe\"", &["pds.enabled", "neither true nor false"]);
        assert_rejected("[pds]\nzones = \"a.b\"", &["pds.zones", "pds.zone"]);
        assert_rejected("pds = 1", &["[pds]"]);
    }

    #[test]
    fn startup_files_are_checked() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("password");
        let check = |name: &str, path: &Path| {
            let file = format!("[pds]\n{name} = {:?}", path.display().to_string());
            pds(&file).unwrap().unwrap().check_files().map_err(|error| format!("{error:#}"))
        };
        for name in ["admin_password_file", "encryption_file"] {
            assert!(check(name, &path.join("none")).unwrap_err().contains("cannot be read"));
            std::fs::write(&path, "\n").unwrap();
            assert!(check(name, &path).unwrap_err().contains("is empty"));
        }
        std::fs::write(&path, "secret\n").unwrap();
        assert_eq!(check("admin_password_file", &path), Ok(()));
        assert!(check("encryption_file", &path).unwrap_err().contains("not a valid key file"));
        let key = folder.path().join("key");
        KeyFile::create(&OsDisk::new(), &key, &mut SystemRandom).unwrap();
        assert_eq!(check("encryption_file", &key), Ok(()));
        assert!(check("witness_path", &folder.path().join("none/witness")).unwrap_err().contains("does not exist"));
        assert_eq!(check("witness_path", &folder.path().join("witness")), Ok(()));
    }

    #[test]
    fn files_inside_the_data_directory_cause_a_warning() {
        let folder = tempfile::tempdir().unwrap();
        let describe_path = |path: &Path| {
            let settings = pds(&format!("[pds]\nwitness_path = {:?}", path.display().to_string())).unwrap().unwrap();
            settings.notes(&folder.path().join("data"))
        };
        std::fs::create_dir(folder.path().join("data")).unwrap();
        assert!(describe_path(&folder.path().join("witness")).is_empty());
        assert!(describe_path(&folder.path().join("data/witness"))[0].contains("keep it elsewhere"));
        assert!(pds("[pds]\ncheck_on_boot = true").unwrap().unwrap().notes(folder.path())[0].contains("pds.relays"));
    }
}
