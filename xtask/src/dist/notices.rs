//! Collects the licences of the third-party code in a target's binaries.

use super::compile::SELECTION;
use super::target::Target;
use crate::process::{checked, command, files_below, root};
use anyhow::{Context as _, Result};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

/// It is not compiled, but a build script embeds its lexicons.
const LEXICONS: &str = "jacquard-api";
const FILE_PREFIXES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

const INTRODUCTION: &str = "\
Highwater includes the software listed here. The source of each Rust crate is published on crates.io under its name and
version. The licence files of each follow the list.

The Rust standard library: MIT OR Apache-2.0, The Rust Project Developers
";

pub fn text(target: Target) -> Result<String> {
    let mut notices = INTRODUCTION.to_owned();
    // Many crates have the same text, which is printed once.
    let mut users_by_text = BTreeMap::<String, BTreeSet<String>>::new();
    for (name, package) in included_packages(target)? {
        let license = package["license"].as_str().with_context(|| format!("{name} declares no licence"))?;
        let authors = package["authors"].as_array().into_iter().flatten();
        let origin = Vec::from_iter(authors.chain([&package["repository"]]).filter_map(Value::as_str));
        writeln!(notices, "{name}: {license}, {}", origin.join(", "))?;
        let manifest = Path::new(package["manifest_path"].as_str().context("no manifest")?);
        // Subdirectories hold the licences of bundled C libraries.
        for path in files_below(&manifest.with_file_name(""))?.iter().filter(|path| is_license(path)) {
            let text = String::from_utf8_lossy(&fs::read(path)?).trim().to_owned();
            users_by_text.entry(text).or_default().insert(name.clone());
        }
    }
    let console = fs::read_to_string(root().join("crates/http/console/licenses.txt"))?;
    users_by_text.entry(console).or_default().insert("The web console".to_owned());
    for (text, users) in users_by_text {
        writeln!(notices, "\n{}\n{}\n\n{text}", "=".repeat(80), Vec::from_iter(users).join("\n"))?;
    }
    Ok(notices)
}

/// Cargo's metadata of each included crate, by name and version.
fn included_packages(target: Target) -> Result<BTreeMap<String, Value>> {
    let triple = target.triple();
    let tree = ["tree", "--edges=normal,no-proc-macro", "--prefix=none", "--target", &triple];
    let tree = checked(command("cargo").args(tree).args(SELECTION))?;
    let linked = BTreeSet::from_iter(tree.lines().map(|line| line.trim_end_matches(" (*)")));
    let mut included = BTreeMap::new();
    for package in target.cargo_packages()? {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let name = format!("{} v{}", field("name"), field("version"));
        if linked.contains(name.as_str()) || field("name") == LEXICONS {
            included.insert(name, package);
        }
    }
    Ok(included)
}

fn is_license(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
    let is_named_so = FILE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && !name.ends_with(".RS");
    is_named_so || path.parent().is_some_and(|directory| directory.ends_with("LICENSES"))
}
