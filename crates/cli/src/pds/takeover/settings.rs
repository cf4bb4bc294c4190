//! Translates the reference's settings to a configuration file and its secret files.

use super::source::Source;
use crate::manage::random_credential;
use anyhow::{Context as _, Result, bail, ensure};
use highwater_client::settings_file;
use highwater_disk::{OsDisk, create_directory_durably};
use highwater_host::files;
use highwater_server::config::Settings;
use std::collections::BTreeMap;
use std::path::Path;
use toml::Table;

pub(super) const FILE: &str = "highwater.toml";
const ADMIN_KEY: &str = "admin-key";
const ROTATION_KEY: &str = "PDS_PLC_ROTATION_KEY_K256_PRIVATE_KEY_HEX";

/// Variables and their keys in `[pds]`. One that depends on another follows it.
const KEYS: &[(&str, &str)] = &[
    ("PDS_SERVICE_HANDLE_DOMAINS", "handle_domains"),
    ("PDS_CONTACT_EMAIL_ADDRESS", "contact"),
    ("PDS_PRIVACY_POLICY_URL", "privacy_policy_url"),
    ("PDS_TERMS_OF_SERVICE_URL", "terms_of_service_url"),
    ("PDS_BLOB_UPLOAD_LIMIT", "blob_bytes_max"),
    ("PDS_DID_PLC_URL", "plc_url"),
    ("PDS_RECOVERY_DID_KEY", "plc_recovery_key"),
    ("PDS_INVITE_REQUIRED", "invite_required"),
    ("PDS_RATE_LIMITS_ENABLED", "rate_limits"),
    ("PDS_BSKY_APP_VIEW_URL", "appview_url"),
    ("PDS_BSKY_APP_VIEW_DID", "appview_did"),
    ("PDS_MOD_SERVICE_DID", "moderation_service"),
    ("PDS_REPORT_SERVICE_DID", "report_service"),
    ("PDS_CRAWLERS", "relays"),
    ("PDS_PROXY_MAX_RESPONSE_SIZE", "proxy_bytes_max"),
    ("PDS_EMAIL_FROM_ADDRESS", "email_from"),
    ("PDS_EMAIL_SMTP_URL", "smtp_url_file"),
    ("PDS_ADMIN_PASSWORD", "admin_password_file"),
    (ROTATION_KEY, "plc_rotation_key_file"),
];

/// Whether the takeover itself uses a variable.
fn is_consumed(name: &str) -> bool {
    ["PDS_HOSTNAME", "PDS_PORT", "PDS_JWT_SECRET", "PDS_DATA_DIRECTORY", "PDS_ACTOR_STORE_DIRECTORY"].contains(&name)
        || name.starts_with("PDS_BLOBSTORE_")
        || name.ends_with("_DB_LOCATION")
}

pub(super) struct Translated {
    pub zone: String,
    /// The audience of the reference's tokens.
    pub service_did: String,
    /// The variables that are not carried over, each with the reason.
    pub dropped: BTreeMap<String, String>,
    port: u16,
    /// For a key that ends in `_file`, the value is the file's content.
    values: BTreeMap<&'static str, String>,
}

fn convert(key: &str, value: &str) -> String {
    match (key, value) {
        ("invite_required" | "rate_limits", "1") => "true",
        ("invite_required" | "rate_limits", "0") => "false",
        ("email_from", _) => value.rsplit('<').next().unwrap_or(value).trim_end_matches('>'),
        _ => value,
    }
    .to_owned()
}

/// The `[pds]` table, and the secret files in `directory` that it names.
fn pds_table(values: &BTreeMap<&str, String>, directory: &Path) -> (Table, Vec<(String, String)>) {
    let (mut table, mut secrets) = (Table::new(), Vec::new());
    for (key, value) in values {
        let mut text = value.clone();
        if let Some(name) = key.strip_suffix("_file").map(|name| name.replace('_', "-")) {
            text = directory.join(&name).display().to_string();
            secrets.push((name, format!("{value}\n")));
        }
        table.insert((*key).to_owned(), text.into());
    }
    (table, secrets)
}

/// Validates the values as the server will.
fn check(values: &BTreeMap<&str, String>, scratch: &Path) -> Result<()> {
    let (table, secrets) = pds_table(values, scratch);
    for (name, content) in secrets {
        std::fs::write(scratch.join(name), content)?;
    }
    let file = Table::from_iter([("pds".to_owned(), table.into())]);
    Settings::resolve(&BTreeMap::new(), |_| None, Some(&file))?.pds().map(drop)
}

impl Translated {
    pub fn new(source: &Source, scratch: &Path) -> Result<Self> {
        ensure!(
            source.get("PDS_ENTRYWAY_URL").is_none(),
            "PDS_ENTRYWAY_URL is set, so the logins are on another server"
        );
        let host = source.get("PDS_HOSTNAME").unwrap_or("localhost");
        let is_local = host == "localhost";
        // The installer's container image sets the port to 3000.
        let port = source
            .get("PDS_PORT")
            .map_or(Ok(if is_local { 2583 } else { 3000 }), str::parse::<u16>)
            .context("PDS_PORT")?;
        let zone = if is_local { format!("{host}:{port}") } else { host.to_owned() };
        // The reference has no rate limits by default, and requests a crawl when it starts.
        let mut values = BTreeMap::from([("zone", zone.clone()), ("rate_limits", "false".to_owned())]);
        values.extend(source.get("PDS_CRAWLERS").map(|_| ("check_on_boot", "true".to_owned())));
        values.extend(is_local.then(|| ("handle_domains", "test".to_owned())));
        check(&values, scratch).context("PDS_HOSTNAME")?;
        let mut dropped = BTreeMap::new();
        for (name, key) in KEYS {
            let Some(value) = source.get(name) else { continue };
            let mut extended = values.clone();
            extended.insert(key, convert(key, value));
            match check(&extended, scratch) {
                Ok(()) => values = extended,
                Err(error) if key.starts_with("plc_") => return Err(error.context(*name)),
                Err(error) => {
                    dropped.insert((*name).to_owned(), format!("{error:#}"));
                }
            }
        }
        let default_did = format!("did:web:{host}");
        for (name, value) in &source.env {
            let reason = match name.as_str() {
                _ if is_consumed(name) || KEYS.iter().any(|(known, _)| known == name) => continue,
                "PDS_SERVICE_DID" if *value == default_did => continue,
                "PDS_SERVICE_DID" => "the server's DID follows from its host name",
                "PDS_MOD_SERVICE_URL" | "PDS_REPORT_SERVICE_URL" => "the URL is read from the service's DID document",
                "PDS_PLC_ROTATION_KEY_KMS_KEY_ID" => {
                    "without a rotation key in a file, did:plc accounts cannot be created, renamed or moved"
                }
                _ => "there is no such setting",
            };
            dropped.insert(name.clone(), reason.to_owned());
        }
        let service_did = source.get("PDS_SERVICE_DID").unwrap_or(&default_did).to_owned();
        Ok(Self { zone, service_did, dropped, port, values })
    }

    /// The names and contents of the files for `directory`. Fails if one exists there with other content.
    pub fn files(
        &self,
        directory: &Path,
        data: &Path,
        encryption_file: Option<&Path>,
    ) -> Result<Vec<(String, String)>> {
        let quoted = |path: &Path| toml::Value::from(path.display().to_string());
        let (mut pds, mut files) = pds_table(&self.values, directory);
        if let Some(path) = encryption_file {
            pds.insert("encryption_file".to_owned(), quoted(&std::path::absolute(path)?));
        }
        let (data, key) = (quoted(data), quoted(&directory.join(ADMIN_KEY)));
        files.push((
            FILE.to_owned(),
            format!(include_str!("template.txt"), data = data, key = key, port = self.port, pds = pds),
        ));
        for (name, content) in &files {
            let path = directory.join(name);
            if path.try_exists()? && settings_file::read(&path)? != content.as_bytes() {
                bail!("{} exists with other content; move it away, or choose another --config-dir", path.display());
            }
        }
        if !directory.join(ADMIN_KEY).exists() {
            files.push((ADMIN_KEY.to_owned(), format!("{}\n", random_credential().reveal())));
        }
        Ok(files)
    }
}

pub(super) fn write(directory: &Path, contents: &[(String, String)]) -> Result<()> {
    let disk = OsDisk::private();
    create_directory_durably(&disk, directory)?;
    for (name, content) in contents {
        files::replace(&disk, &directory.join(name), content.as_bytes())?;
    }
    Ok(())
}
