//! Keeps a secret out of the output if it was given in place of a path or a URL, or as part of a URL.

use highwater_client::redact;
use std::borrow::Cow;
use std::path::Path;
use std::sync::OnceLock;

const KEY_PREFIX: &str = "hw_";
/// Shorter values are taken for file names.
const SECRET_BYTES_MIN: usize = 32;

static MISPLACED: OnceLock<Vec<String>> = OnceLock::new();
/// The credentials and the queries of URLs.
static IN_URLS: OnceLock<Vec<String>> = OnceLock::new();

/// Looks through the command line and the environment.
pub fn remember_misplaced() {
    let words = Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
    let flags = words.windows(2).map(|pair| match pair[1].split_once('=').filter(|(flag, _)| flag.starts_with("--")) {
        Some((flag, value)) => (flag.to_owned(), value.to_owned()),
        None => (pair[0].clone(), pair[1].clone()),
    });
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let is_read = |name: &str| name.starts_with("HIGHWATER_") || name.starts_with("AWS_ENDPOINT");
    let values = Vec::from_iter(flags.chain(variables.filter(|(name, _)| is_read(name))));
    IN_URLS.get_or_init(|| values.iter().flat_map(|(_, value)| secrets_in_url(value.trim())).collect());
    let misplaced =
        values.iter().filter(|(name, value)| is_misplaced(name, value.trim()) && !Path::new(value).exists());
    MISPLACED.get_or_init(|| misplaced.map(|(_, value)| value.trim().to_owned()).collect());
}

/// Each as it was given, and as an error quotes it. The value may be a list of URLs.
fn secrets_in_url(value: &str) -> Vec<String> {
    let mut secrets = Vec::new();
    // A password may have a space, but a sentence or a script is no URL.
    let is_url = |url: &&str| !url.split("://").next().unwrap_or_default().contains(char::is_whitespace);
    for url in [value].into_iter().chain(value.split(',')).filter(is_url) {
        let query = redact::query(url).filter(|query| url.contains(":/") && query.contains('='));
        for secret in redact::credentials(url).into_iter().chain(query) {
            secrets.extend([secret.to_owned(), secret.escape_debug().to_string()]);
        }
    }
    secrets
}

/// `name` is that of the flag or variable, or else the preceding word.
fn is_misplaced(name: &str, value: &str) -> bool {
    let is_encoded = value.bytes().all(|letter| letter.is_ascii_alphanumeric() || b"+/=_-".contains(&letter));
    let is_random =
        value.len() >= SECRET_BYTES_MIN && is_encoded && value.bytes().any(|letter| letter.is_ascii_digit());
    let wants_file = name.to_ascii_lowercase().ends_with("file") && !value.starts_with('/');
    is_random && (value.starts_with(KEY_PREFIX) || wants_file)
}

pub fn hide(text: &str) -> Cow<'_, str> {
    let found = MISPLACED.get().into_iter().flatten().filter(|secret| text.contains(*secret));
    found.fold(hide_in_urls(text), |text, secret| text.replace(secret, "[hidden: it looks like a secret]").into())
}

pub fn hide_in_urls(text: &str) -> Cow<'_, str> {
    let found = IN_URLS.get().into_iter().flatten().filter(|secret| text.contains(*secret));
    found.fold(Cow::Borrowed(text), |text, secret| {
        text.replace(secret, if secret.ends_with('@') { "[hidden]@" } else { "?[hidden]" }).into()
    })
}

/// Ends the process as clap would. Its errors quote arguments, and its help shows the values of variables.
pub fn exit_with(error: &clap::Error) -> ! {
    match hide(&error.to_string()) {
        Cow::Borrowed(_) => error.exit(),
        Cow::Owned(text) if error.use_stderr() => eprint!("{text}"),
        Cow::Owned(text) => print!("{text}"),
    }
    std::process::exit(error.exit_code())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_random_text_are_hidden_and_paths_are_not() {
        let random = "q83vEjRWeJq83vEjRWeJq83v/jRWeJq83vEjRWeJq8A=";
        assert!(is_misplaced("--cluster-secret-file", random) && is_misplaced("HIGHWATER_OFFSITE_KEY_FILE", random));
        assert!(is_misplaced("--url", &format!("hw_{}", "a1".repeat(32))));
        assert!(!is_misplaced("--prefix", random));
        for path in
            ["secret", "/run/credentials/highwater-2026/cluster-secret", "secrets/highwater-2026/cluster-secret.txt"]
        {
            assert!(!is_misplaced("--cluster-secret-file", path), "{path}");
        }
    }
}
