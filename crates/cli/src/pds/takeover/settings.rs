//! Translates the reference's settings to a configuration file and its secret files.

use super::mail;
use super::source::Source;
use crate::manage::random_credential;
use anyhow::{Context as _, Result, bail, ensure};
use highwater_client::settings_file;
use highwater_disk::{OsDisk, create_directory_durably};
use highwater_host::files;
use highwater_server::config::Settings;
use highwater_xrpc::takeover::env::Doubt;
use std::collections::BTreeMap;
use std::path::Path;
use toml::Table;

pub(super) const FILE: &str = "highwater.toml";
const ADMIN_KEY: &str = "admin-key";
const ROTATION_KEY: &str = "PDS_PLC_ROTATION_KEY_K256_PRIVATE_KEY_HEX";
const SMTP_URL: &str = "PDS_EMAIL_SMTP_URL";
/// The reference's default for the size of a blob, and the range that this server allows.
const BLOB_BYTES_DEFAULT: i64 = 5 << 20;
const BLOB_BYTES: (i64, i64) = (1 << 20, 1 << 30);

/// The variables that decide who gets access. A default in the file may not be what the installation had.
const GUARDS: [&str; 6] = [
    "PDS_ADMIN_PASSWORD",
    "PDS_JWT_SECRET",
    "PDS_INVITE_REQUIRED",
    "PDS_RATE_LIMITS_ENABLED",
    "PDS_MOD_SERVICE_DID",
    ROTATION_KEY,
];

/// The reference ignores the DID of a service that has no URL.
const SERVICES: [(&str, &str); 2] =
    [("PDS_MOD_SERVICE_DID", "PDS_MOD_SERVICE_URL"), ("PDS_REPORT_SERVICE_DID", "PDS_REPORT_SERVICE_URL")];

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
    (SMTP_URL, "smtp_url_file"),
    ("PDS_ADMIN_PASSWORD", "admin_password_file"),
    (ROTATION_KEY, "plc_rotation_key_file"),
];

/// Whether the takeover itself uses a variable.
fn is_consumed(name: &str) -> bool {
    ["PDS_HOSTNAME", "PDS_PORT", "PDS_JWT_SECRET", "PDS_DATA_DIRECTORY", "PDS_ACTOR_STORE_DIRECTORY"].contains(&name)
        || name.starts_with("PDS_BLOBSTORE_")
        || name.ends_with("_DB_LOCATION")
}

/// Fails if a variable that matters has no certain value, and returns warnings about those that are likely.
pub(super) fn check_resolved(source: &Source) -> Result<Vec<String>> {
    let is_used = |name: &str| {
        is_consumed(name)
            || KEYS.iter().any(|(known, _)| *known == name)
            || SERVICES.iter().any(|(_, url)| *url == name)
            || ["PDS_SERVICE_DID", "PDS_ENTRYWAY_URL"].contains(&name)
            || name.starts_with("AWS_")
    };
    let (mut warnings, mut unresolved) = (Vec::new(), Vec::new());
    for (name, doubt) in source.doubts.iter().filter(|(name, _)| is_used(name)) {
        match doubt {
            Doubt::Environment(other) => {
                warnings.push(format!("{name} takes ${other} from this command's environment"))
            }
            Doubt::Default(other) if !GUARDS.contains(&name.as_str()) => {
                warnings.push(format!("{name} uses its default, because ${other} is not set"));
            }
            Doubt::Default(other) | Doubt::Unset(other) => unresolved.push(format!("{name} needs ${other}")),
            _ => unresolved.push(name.clone()),
        }
    }
    ensure!(
        unresolved.is_empty(),
        "cannot resolve the reference's settings: {}. Run this command with each variable as the reference had it, and \
         empty if it was not set. If a $ is meant literally, put the value in single quotes",
        unresolved.join(", ")
    );
    Ok(warnings)
}

pub(super) struct Translated {
    pub zone: String,
    /// The audience of the reference's tokens.
    pub service_did: String,
    /// The variables that are not carried over, each with the reason.
    pub dropped: BTreeMap<String, String>,
    pub warnings: Vec<String>,
    port: u16,
    /// For a key that ends in `_file`, the value is the file's content.
    values: BTreeMap<&'static str, String>,
}

/// Reads a number as JavaScript's `parseInt` does: whatever follows the digits is ignored.
fn integer(value: &str) -> Option<i64> {
    let value = value.trim_start();
    let unsigned = value.strip_prefix(['+', '-']).unwrap_or(value);
    let digits = unsigned.split(|c: char| !c.is_ascii_digit()).next().filter(|digits| !digits.is_empty())?;
    let number = digits.parse().unwrap_or(i64::MAX);
    Some(if value.starts_with('-') { -number } else { number })
}

/// What the reference makes of a value. `None` if it uses its default instead.
fn convert(key: &str, value: &str) -> Option<String> {
    match (key, value) {
        ("invite_required" | "rate_limits", "true" | "1") => Some("true".to_owned()),
        ("invite_required" | "rate_limits", "false" | "0") => Some("false".to_owned()),
        ("invite_required" | "rate_limits", _) => None,
        ("blob_bytes_max" | "proxy_bytes_max", _) => integer(value).map(|number| number.to_string()),
        ("email_from", _) => Some(value.rsplit('<').next()?.trim().trim_end_matches('>').to_owned()),
        _ => Some(value.to_owned()),
    }
}

/// Why a variable without a key is not carried over.
fn reason_for(name: &str) -> &'static str {
    match name {
        "PDS_SERVICE_DID" => "the server's DID follows from its host name",
        "PDS_MOD_SERVICE_URL" | "PDS_REPORT_SERVICE_URL" => "the URL is read from the service's DID document",
        "PDS_PLC_ROTATION_KEY_KMS_KEY_ID" => {
            "without a rotation key in a file, did:plc accounts cannot be created, renamed or moved"
        }
        "PDS_MODERATION_EMAIL_SMTP_URL" | "PDS_MODERATION_EMAIL_ADDRESS" => {
            "moderators' email uses the same server and sender as all other email"
        }
        "PDS_ACCEPTING_REPO_IMPORTS" | "PDS_MAX_REPO_IMPORT_SIZE" => "any deactivated account can import up to 2 GiB",
        "PDS_INVITE_INTERVAL" | "PDS_INVITE_EPOCH" => "accounts earn no new invite codes",
        "PDS_RATE_LIMIT_BYPASS_KEY" | "PDS_RATE_LIMIT_BYPASS_IPS" => "rate limits apply to every client",
        "PDS_DISABLE_SSRF_PROTECTION" => "private addresses are reached only if pds.outbound_allow lists them",
        _ if name.starts_with("PDS_HCAPTCHA_") => "sign-up has no captcha; only invite codes restrict it",
        _ => "there is no such setting",
    }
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
        let port = source.get("PDS_PORT").and_then(integer).unwrap_or(if is_local { 2583 } else { 3000 });
        let port = u16::try_from(port).context("PDS_PORT")?;
        let zone = if is_local { format!("{host}:{port}") } else { host.to_owned() };
        // The reference has no rate limits by default, and requests a crawl when it starts.
        let mut values = BTreeMap::from([("zone", zone.clone()), ("rate_limits", "false".to_owned())]);
        values.extend(source.get("PDS_CRAWLERS").map(|_| ("check_on_boot", "true".to_owned())));
        values.extend(is_local.then(|| ("handle_domains", "test".to_owned())));
        check(&values, scratch).context("PDS_HOSTNAME")?;
        values.insert("blob_bytes_max", BLOB_BYTES_DEFAULT.to_string());
        let default_did = format!("did:web:{host}");
        let service_did = source.get("PDS_SERVICE_DID").unwrap_or(&default_did).to_owned();
        let mut translated = Self { zone, service_did, dropped: BTreeMap::new(), warnings: Vec::new(), port, values };
        for (name, key) in KEYS {
            translated.carry_over(source, name, key, scratch)?;
        }
        for (name, value) in &source.env {
            let is_known = is_consumed(name) || KEYS.iter().any(|(known, _)| known == name);
            if !is_known && (name != "PDS_SERVICE_DID" || *value != default_did) {
                translated.dropped.insert(name.clone(), reason_for(name).to_owned());
            }
        }
        if let (Some(url), Some(from)) = (source.get(SMTP_URL), translated.values.get("email_from")) {
            translated.warnings.extend(mail::warnings(url, from).iter().map(|text| format!("{SMTP_URL}: {text}")));
        }
        Ok(translated)
    }

    /// Sets the key of one variable, or records why not.
    fn carry_over(&mut self, source: &Source, name: &str, key: &'static str, scratch: &Path) -> Result<()> {
        let Some(text) = source.get(name) else { return Ok(()) };
        // Only the file's first line would count, which is a weaker password.
        ensure!(key != "admin_password_file" || !text.contains(['\n', '\r']), "{name} has a line break; remove it");
        if let Some((_, url)) = SERVICES.iter().find(|(did, url)| *did == name && source.get(url).is_none()) {
            self.dropped.insert(name.to_owned(), format!("the reference ignores it without {url}"));
            return Ok(());
        }
        let Some(value) = convert(key, text) else {
            self.warnings.push(format!("{name}={text:?} counts as not set, as it did for the reference"));
            return Ok(());
        };
        let mut extended = self.values.clone();
        extended.insert(key, value);
        let Err(error) = check(&extended, scratch) else {
            self.values = extended;
            return Ok(());
        };
        if key.starts_with("plc_") {
            return Err(error.context(name.to_owned()));
        }
        let mut reason = format!("{error:#}");
        if key == "blob_bytes_max" {
            let nearest = integer(text).unwrap_or(BLOB_BYTES_DEFAULT).clamp(BLOB_BYTES.0, BLOB_BYTES.1);
            self.values.insert(key, nearest.to_string());
            reason = format!("{reason}; {nearest} is used");
        } else if name == SMTP_URL {
            reason = format!("{reason}; no email will be sent");
        }
        self.dropped.insert(name.to_owned(), reason);
        Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;

    fn source(env: &str) -> (tempfile::TempDir, Source) {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(".env"), "PROJECT=from the project").unwrap();
        std::fs::write(folder.path().join("pds.env"), env).unwrap();
        let source = Source::open(folder.path(), None).unwrap();
        (folder, source)
    }

    #[test]
    fn values_are_read_as_the_reference_reads_them() {
        for (env, key, expected) in [
            ("PDS_INVITE_REQUIRED=0", "invite_required", Some("false")),
            ("PDS_INVITE_REQUIRED=False", "invite_required", None),
            ("PDS_INVITE_REQUIRED='false '", "invite_required", None),
            ("PDS_RATE_LIMITS_ENABLED=1", "rate_limits", Some("true")),
            ("PDS_RATE_LIMITS_ENABLED=yes", "rate_limits", Some("false")),
            ("", "blob_bytes_max", Some("5242880")),
            ("PDS_BLOB_UPLOAD_LIMIT=many", "blob_bytes_max", Some("5242880")),
            ("PDS_BLOB_UPLOAD_LIMIT=9000000.5 bytes", "blob_bytes_max", Some("9000000")),
            ("PDS_BLOB_UPLOAD_LIMIT=100MB", "blob_bytes_max", Some("1048576")),
            ("PDS_MOD_SERVICE_DID=did:web:mod.test", "moderation_service", None),
            ("A=a\nPDS_ADMIN_PASSWORD=${A} $PROJECT", "admin_password_file", Some("a from the project")),
        ] {
            let (folder, source) = source(env);
            let translated = Translated::new(&source, folder.path()).unwrap();
            assert_eq!(translated.values.get(key).map(String::as_str), expected, "{env}");
        }
    }

    #[test]
    fn unresolved_variable_stops_the_takeover_if_it_matters() {
        for (env, warnings) in [
            ("PDS_JWT_SECRET=${NOT_SET}", None),
            ("PDS_HOSTNAME=$NOT_SET", None),
            ("PDS_INVITE_REQUIRED=${NOT_SET:-false}", None),
            ("PDS_PORT=${NOT_SET:-3000}", Some(1)),
            ("PDS_SERVICE_NAME=$NOT_SET", Some(0)),
            ("PDS_JWT_SECRET='${NOT_SET}'", Some(0)),
        ] {
            let outcome = check_resolved(&source(env).1);
            assert_eq!(outcome.as_ref().ok().map(Vec::len), warnings, "{env}");
            let name = env.split('=').next().unwrap();
            assert!(outcome.err().is_none_or(|error| error.to_string().contains(&format!("{name} needs $NOT_SET"))));
        }
    }

    #[test]
    fn compose_file_that_overrides_a_setting_stops_the_takeover() {
        let (folder, _) = source("PDS_INVITE_REQUIRED=false");
        for (line, stops) in
            [("image: pds:${PDS_TAG} # PDS_X", false), ("- PDS_INVITE_REQUIRED=1", true), ("format: raw", true)]
        {
            std::fs::write(folder.path().join("compose.yaml"), line).unwrap();
            assert_eq!(Source::open(folder.path(), None).is_err(), stops, "{line}");
            assert!(Source::open(folder.path(), Some(&folder.path().join("pds.env"))).is_ok());
        }
    }
}
