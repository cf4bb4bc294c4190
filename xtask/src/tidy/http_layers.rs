//! The modules of the `http` crate import only lower layers.

use crate::process::root;
use crate::sizes::source_files;
use std::collections::BTreeSet;

/// From lowest to highest. Every module that is not listed ranks as `SERVICES`.
const LAYERS: [&str; 12] =
    ["names", "problems", "error", "core", "service", "auth", "context", SERVICES, "sqs", "router", "server", "lib"];
const SERVICES: &str = "*";

fn rank(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| *layer == module).or_else(|| rank(SERVICES))
}

/// Pairs of top-level modules of a crate where the first imports the second.
fn imports(source: &str) -> BTreeSet<(String, String)> {
    let first_word = |text: &str| text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let mut imports = BTreeSet::new();
    for path in source_files().expect("readable sources") {
        let Ok(relative) = path.strip_prefix(root().join(source)) else { continue };
        let own = first_word(&relative.to_string_lossy());
        let text = std::fs::read_to_string(&path).expect("readable");
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        let used = code.flat_map(|line| line.split("crate::").skip(1)).map(first_word);
        imports.extend(used.filter(|used| *used != own).map(|used| (own.clone(), used)));
    }
    assert!(!imports.is_empty(), "no sources in {source}");
    imports
}

#[test]
fn http_modules_import_only_lower_layers() {
    for (own, used) in imports("crates/http/src") {
        assert!(rank(&used) < rank(&own), "{own} must not import crate::{used}");
    }
}
