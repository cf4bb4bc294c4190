//! Linker stubs for the macOS frameworks that provide the trusted certificates, so that no SDK is needed.

use super::target::Target;
use crate::process::files_below;
use anyhow::{Context as _, Result};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Each framework, with the crate that declares its symbols.
const FRAMEWORKS: [(&str, &str); 2] =
    [("CoreFoundation", "core-foundation-sys"), ("Security", "security-framework-sys")];

pub fn write_stubs(target: Target, directory: &Path) -> Result<()> {
    let packages = target.cargo_packages()?;
    for (framework, bindings) in FRAMEWORKS {
        let package = packages.iter().find(|package| package["name"] == bindings);
        let manifest = package.and_then(|package| package["manifest_path"].as_str());
        let manifest = manifest.with_context(|| format!("{bindings} is no longer a dependency"))?;
        let mut symbols = BTreeSet::new();
        for file in files_below(&Path::new(manifest).with_file_name("src"))? {
            symbols.extend(fs::read_to_string(file)?.lines().filter_map(declared_symbol));
        }
        let symbols = Vec::from_iter(symbols).join(", ");
        let stub = format!(
            "--- !tapi-tbd
tbd-version: 4
targets: [ x86_64-macos, arm64-macos ]
install-name: '/System/Library/Frameworks/{framework}.framework/Versions/A/{framework}'
exports:
  - targets: [ x86_64-macos, arm64-macos ]
    symbols: [ {symbols} ]
...
"
        );
        let bundle = directory.join(format!("{framework}.framework"));
        fs::create_dir_all(&bundle)?;
        fs::write(bundle.join(format!("{framework}.tbd")), stub)?;
    }
    Ok(())
}

fn declared_symbol(line: &str) -> Option<String> {
    // A macro declares these, from lines such as `Name => kSecKeyAlgorithmName,`.
    if let Some((_, name)) = line.split_once("=> kSecKeyAlgorithm") {
        return Some(format!("_kSecKeyAlgorithm{}", name.trim_end_matches(',')));
    }
    let prefixes = ["pub fn ", "pub static mut ", "pub static "];
    let declaration = prefixes.iter().find_map(|prefix| line.trim_start().strip_prefix(prefix))?;
    let (name, _) = declaration.split_once(['(', ':', '<'])?;
    Some(format!("_{name}"))
}
