//! Keeps a secret out of the output if it was given in place of a path or a URL.

use std::borrow::Cow;
use std::path::Path;
use std::sync::OnceLock;

const KEY_PREFIX: &str = "hw_";
/// Shorter values are taken for file names.
const SECRET_BYTES_MIN: usize = 32;

static MISPLACED: OnceLock<Vec<String>> = OnceLock::new();

/// Looks through the command line and the environment.
pub fn remember_misplaced() {
    let words = Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
    let flags = words.windows(2).map(|pair| match pair[1].split_once('=').filter(|(flag, _)| flag.starts_with("--")) {
        Some((flag, value)) => (flag.to_owned(), value.to_owned()),
        None => (pair[0].clone(), pair[1].clone()),
    });
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let values = flags.chain(variables.filter(|(name, _)| name.starts_with("HIGHWATER_")));
    let misplaced = values.filter(|(name, value)| is_misplaced(name, value.trim()) && !Path::new(value).exists());
    MISPLACED.get_or_init(|| misplaced.map(|(_, value)| value.trim().to_owned()).collect());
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
    found.fold(Cow::Borrowed(text), |text, secret| text.replace(secret, "[hidden: it looks like a secret]").into())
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
