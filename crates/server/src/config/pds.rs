//! The `[pds]` settings and their validation.

use super::{Key, Settings};
use anyhow::{Context as _, Result, bail};
use highwater_client::settings_file;
use highwater_disk::OsDisk;
use highwater_host::SecretCipher;
use highwater_host::key_file::KeyFile;
use highwater_http::outbound::Outbound;
use highwater_pds::names::Zone;
use highwater_repo::key::{Curve, PublicKey, SigningKey};
use highwater_xrpc::dns::Dns;
use highwater_xrpc::mail::Mailer;
use highwater_xrpc::{AppView, Services, lexicons};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Reads the key that encrypts the signing keys, from the file that `pds.encryption_file` names.
pub fn load_cipher(path: &Path) -> Result<Arc<dyn SecretCipher>> {
    let key = KeyFile::read(&OsDisk::new(), path).context("pds.encryption_file")?;
    Ok(Arc::new(key))
}

/// The settings of the table `[pds]`.
pub const KEYS: [Key; 38] = [
    Key { name: "pds.enabled", default: "true", help: "Enable the AT Protocol PDS: true or false" },
    Key {
        name: "pds.zone",
        default: "",
        help: "DNS zone for account names, such as pds.example.com; needs a wildcard DNS record and certificate. \
             Defaults to localhost with the listener's port. Fixed once the first account exists",
    },
    Key {
        name: "pds.public_url",
        default: "",
        help: "External URL of the PDS; defaults to https:// followed by the zone",
    },
    Key {
        name: "pds.handle_domains",
        default: "",
        help: "Comma-separated domains to offer for handles, such as example.com; defaults to the zone",
    },
    Key { name: "pds.invite_required", default: "true", help: "Require an invite code to sign up: true or false" },
    Key { name: "pds.privacy_policy_url", default: "", help: "Privacy policy that apps show at sign-up" },
    Key { name: "pds.terms_of_service_url", default: "", help: "Terms of service that apps show at sign-up" },
    Key { name: "pds.contact", default: "", help: "Operator's email address, published by describeServer" },
    Key {
        name: "pds.admin_password_file",
        default: "",
        help: "File with the password of the user admin for com.atproto.admin methods, which are disabled without it",
    },
    Key {
        name: "pds.announce",
        default: "on-activation",
        help: "When to announce a new account to relays: on-activation or on-first-write",
    },
    Key { name: "pds.events_hours", default: "72", help: "Hours to retain firehose events for replay" },
    Key {
        name: "pds.events_bytes_max",
        default: "17179869184",
        help: "Maximum bytes of retained firehose events; events from a restore are exempt",
    },
    Key { name: "pds.blob_bytes_max", default: "314572800", help: "Maximum blob size in bytes" },
    Key {
        name: "pds.blob_quota_bytes",
        default: "0",
        help: "Maximum total size of one account's blobs; 0 for no limit",
    },
    Key { name: "pds.lexicons", default: "", help: "Folder of additional lexicon files to validate records against" },
    Key {
        name: "pds.appview_url",
        default: "",
        help: "AppView that app.bsky requests are proxied to, such as https://api.bsky.app",
    },
    Key { name: "pds.appview_did", default: "", help: "DID of the AppView; defaults to did:web: followed by its host" },
    Key {
        name: "pds.plc_url",
        default: "https://plc.directory",
        help: "Directory that resolves and stores did:plc documents",
    },
    Key {
        name: "pds.plc_rotation_key_file",
        default: "",
        help: "File with the server's did:plc rotation key as 64 hexadecimal digits, then any retired keys, one per \
               line. Nothing is published to the directory without it",
    },
    Key {
        name: "pds.plc_recovery_key",
        default: "",
        help: "did:key of the operator's offline key, which new did:plc documents rank above the server's",
    },
    Key {
        name: "pds.smtp_url_file",
        default: "",
        help: "File with the SMTP server's URL, such as smtps://user:password@mail.example.com; without it the \
               operator prints tokens",
    },
    Key { name: "pds.email_from", default: "", help: "Sender of emails; defaults to pds.contact" },
    Key {
        name: "pds.moderation_service",
        default: "",
        help: "DID of a moderation service, such as Ozone, that may inspect and take down accounts",
    },
    Key { name: "pds.report_service", default: "", help: "DID of the moderation service for reports that name none" },
    Key {
        name: "pds.name_servers",
        default: "",
        help: "Comma-separated DNS servers for handles, did:web and proxied services; defaults to the system's",
    },
    Key {
        name: "pds.outbound_allow",
        default: "",
        help: "Comma-separated private networks that lookups and proxied requests may reach, such as 10.1.0.0/16",
    },
    Key { name: "pds.proxy_timeout_seconds", default: "30", help: "Time limit of a proxied request" },
    Key {
        name: "pds.proxy_bytes_max",
        default: "16777216",
        help: "Maximum size of a proxied request or response body",
    },
    Key {
        name: "pds.encryption_file",
        default: "",
        help: "Key file for encrypting signing keys and secrets; keep it outside the data volume. Fixed when the data \
             directory is created",
    },
    Key {
        name: "pds.witness_path",
        default: "",
        help: "File that records the highest sequence number and revision issued, so that a restore never reuses them; \
             keep it outside the data volume",
    },
    Key {
        name: "pds.relays",
        default: "",
        help: "Comma-separated relays to keep connected, such as https://bsky.network",
    },
    Key {
        name: "pds.check_on_boot",
        default: "false",
        help: "At startup, request a crawl from any relay that is not subscribed: true or false",
    },
    Key {
        name: "pds.account_limit",
        default: "100",
        help: "The relays' limit on accounts per host; the status has a notice above it",
    },
    Key {
        name: "pds.rate_limits",
        default: "true",
        help: "Enforce the request, write and login rate limits: true or false",
    },
    Key { name: "pds.requests_per_5_min", default: "3000", help: "Requests per address or IPv6 /64 in five minutes" },
    Key {
        name: "pds.points_per_hour",
        default: "5000",
        help: "Write points per hour, for an account's owner and for each of its apps: a create costs 3, an update 2, a delete 1",
    },
    Key { name: "pds.points_per_day", default: "35000", help: "Write points per day, counted in the same way" },
    Key {
        name: "pds.sessions_per_5_min",
        default: "30",
        help: "Login attempts per address and account in five minutes",
    },
];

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

    fn pds_appview(&self) -> Result<Option<AppView>> {
        let (url, did) = match (self.pds_url("pds.appview_url")?, self.text("pds.appview_did")) {
            (None, "") => return Ok(None),
            (None, _) => bail!("pds.appview_did is set, but pds.appview_url is not"),
            (Some(url), "") => {
                let did = format!("did:web:{}", url.rsplit('/').next().unwrap_or_default().replace(':', "%3A"));
                (url, did)
            }
            (Some(url), did) => (url, did.trim_end_matches("#bsky_appview").to_owned()),
        };
        if !highwater_repo::syntax::is_did(&did) {
            bail!("pds.appview_did = {did:?} is not a DID such as did:web:api.bsky.app");
        }
        Ok(Some(AppView { url, did }))
    }

    fn pds_services(&self) -> Result<Services> {
        let mut services = Services::default();
        (services.appview, services.plc_url) = (self.pds_appview()?, self.pds_url("pds.plc_url")?);
        let allow = self
            .pds_list("pds.outbound_allow")
            .map(str::parse)
            .collect::<Result<_, _>>()
            .context("pds.outbound_allow")?;
        let servers = self.pds_list("pds.name_servers").map(|text| {
            let address = text.parse().or_else(|_| text.parse().map(|address| SocketAddr::new(address, 53)));
            address.with_context(|| format!("pds.name_servers: {text:?} is not an IP address with an optional port"))
        });
        (services.dns, services.outbound) = match servers.collect::<Result<Vec<_>>>()? {
            servers if servers.is_empty() => (Dns::system(), Outbound::new(allow)),
            servers => (Dns::new(servers.clone()), Outbound::with_resolver(allow, Arc::new(Dns::new(servers)))),
        };
        services.proxy.timeout = match self.number("pds.proxy_timeout_seconds")? {
            seconds @ 1..=3_600 => Duration::from_secs(seconds),
            seconds => bail!("pds.proxy_timeout_seconds = {seconds} is not between 1 and 3600"),
        };
        services.proxy.response_bytes_max = match self.number("pds.proxy_bytes_max")? {
            0 => bail!("pds.proxy_bytes_max = 0 would reject every response"),
            bytes => bytes,
        };
        if let bytes @ 1.. = self.number("pds.blob_quota_bytes")? {
            services.blob_quota_bytes = bytes;
        }
        if !self.text("pds.lexicons").is_empty() {
            services.lexicons = lexicons::load(self.text("pds.lexicons").as_ref()).context("pds.lexicons")?;
        }
        self.pds_identity(&mut services)?;
        services.invite_required = self.boolean("pds.invite_required")?;
        for (link, name) in
            [("privacyPolicy", "pds.privacy_policy_url"), ("termsOfService", "pds.terms_of_service_url")]
        {
            let url = self.text(name);
            if url.starts_with("https://") || url.starts_with("http://") {
                services.links.insert(link, url.to_owned());
            } else if !url.is_empty() {
                bail!("{name} = {url:?} is not a URL such as https://example.com/terms");
            }
        }
        Ok(services)
    }

    /// The text of the file that a setting names, if it is set.
    fn pds_file(&self, name: &str) -> Result<Option<String>> {
        let Some(path) = Some(self.text(name)).filter(|path| !path.is_empty()) else { return Ok(None) };
        let text = settings_file::read(path).and_then(highwater_base::text::decode);
        text.map(Some).with_context(|| format!("{name} = {path} cannot be read"))
    }

    fn pds_identity(&self, services: &mut Services) -> Result<()> {
        let set = |name: &str| Some(self.text(name)).filter(|text| !text.is_empty());
        if let Some(text) = self.pds_file("pds.plc_rotation_key_file")? {
            let keys: Option<Vec<_>> = text.split_whitespace().map(rotation_key).collect();
            services.rotation_keys = keys.filter(|keys| !keys.is_empty()).context(
                "pds.plc_rotation_key_file must have 64 hexadecimal digits per line, as from `openssl rand -hex 32`",
            )?;
        }
        if let Some(key) = set("pds.plc_recovery_key") {
            services.recovery_key = Some(PublicKey::parse(key).context("pds.plc_recovery_key")?.did_key());
        }
        if let Some(url) = self.pds_file("pds.smtp_url_file")? {
            let from =
                set("pds.email_from").or(set("pds.contact")).context("pds.smtp_url_file needs pds.email_from")?;
            services.mailer = Some(Mailer::new(&url, from).map_err(anyhow::Error::msg).context("pds.smtp_url_file")?);
        }
        if let Some(did) = set("pds.moderation_service") {
            if !highwater_repo::syntax::is_did(did) {
                bail!("pds.moderation_service = {did:?} is not a DID");
            }
            services.moderation_service = Some(did.to_owned());
        }
        if let Some(service) = set("pds.report_service").or(set("pds.moderation_service")) {
            let (did, id) = service.split_once('#').unwrap_or((service, "atproto_labeler"));
            if !highwater_repo::syntax::is_did(did) {
                bail!("pds.report_service = {service:?} is not a DID");
            }
            services.report_service = Some(format!("{did}#{id}"));
        }
        Ok(())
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

fn rotation_key(digits: &str) -> Option<SigningKey> {
    let byte = |index: usize| u8::from_str_radix(digits.get(2 * index..2 * index + 2)?, 16).ok();
    let secret: Vec<u8> = (0..32).map(byte).collect::<Option<_>>().filter(|_| digits.len() == 64)?;
    SigningKey::from_secret(Curve::K256, &secret.try_into().ok()?).ok()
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
