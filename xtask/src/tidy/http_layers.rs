//! The modules of the `http` crate form layers, so they cannot form an import cycle.

use crate::process::root;
use crate::sizes::source_files;

/// From the bottom up. Every module that is not listed is a service.
const LAYERS: [&str; 10] =
    ["names", "error", "core", "service", "auth", "context", SERVICES, "router", "server", "lib"];
const SERVICES: &str = "*";

fn rank(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| *layer == module).or_else(|| rank(SERVICES))
}

#[test]
fn http_modules_import_only_lower_layers() {
    let source = root().join("crates/http/src");
    let first_word = |text: &str| text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let mut imports = 0;
    for (path, _) in source_files().expect("readable sources") {
        let Ok(relative) = path.strip_prefix(&source) else { continue };
        let own = first_word(&relative.to_string_lossy());
        let text = std::fs::read_to_string(&path).expect("readable");
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        for used in code.flat_map(|line| line.split("crate::").skip(1)).map(first_word) {
            assert!(used == own || rank(&used) < rank(&own), "{} must not import crate::{used}", path.display());
            imports += 1;
        }
    }
    assert!(imports > 0, "no sources in {}", source.display());
}
