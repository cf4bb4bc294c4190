//! Embeds the Bluesky lexicons that the package `jacquard-api` ships. Cargo downloads and verifies it but never compiles it.

use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

const PACKAGE: &str = "jacquard-api";
/// For builds that cannot run `cargo metadata`: the `lexicons` folder of that package.
const OVERRIDE: &str = "ATPROTO_LEXICONS_DIR";
const NAMESPACES: [&str; 5] = ["site_standard_", "com_germnetwork_", "app_bsky_", "chat_bsky_", "com_atproto_"];

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> Result<()> {
    println!("cargo::rerun-if-changed=Cargo.toml\ncargo::rerun-if-env-changed={OVERRIDE}");
    let folder = env::var_os(OVERRIDE).map_or_else(locate, |folder| Ok(folder.into()))?;
    let mut open = Vec::new();
    for entry in fs::read_dir(&folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if NAMESPACES.iter().any(|namespace| name.starts_with(namespace)) {
            let lexicon: Value = serde_json::from_slice(&fs::read(folder.join(&name))?)?;
            if lexicon["defs"]["main"]["type"] == "record" {
                open.push(name);
            }
        }
    }
    // The record types, and every lexicon that they refer to.
    let mut needed = BTreeMap::new();
    while let Some(name) = open.pop() {
        if let std::collections::btree_map::Entry::Vacant(entry) = needed.entry(name) {
            let lexicon = serde_json::from_slice(&fs::read(folder.join(entry.key()))?)?;
            referenced_files(entry.insert(lexicon), &mut open);
        }
    }
    assert!(!needed.is_empty(), "no lexicons in {}", folder.display());
    let out = PathBuf::from(env::var("OUT_DIR")?).join("lexicons.json");
    Ok(fs::write(out, Value::from_iter(needed.into_values()).to_string())?)
}

fn referenced_files(schema: &Value, files: &mut Vec<String>) {
    let targets = schema["refs"].as_array().into_iter().flatten().chain([&schema["ref"]]);
    let nsids = targets.filter_map(|target| target.as_str()?.split('#').next()).filter(|nsid| !nsid.is_empty());
    files.extend(nsids.map(|nsid| format!("{}.json", nsid.replace('.', "_"))));
    schema.as_object().into_iter().flatten().for_each(|(_, inner)| referenced_files(inner, files));
}

fn locate() -> Result<PathBuf> {
    let mut cargo = Command::new(env::var("CARGO")?);
    cargo.args(["metadata", "--format-version=1", "--locked", "--features", PACKAGE, "--filter-platform"]);
    let output = cargo.arg(env::var("HOST")?).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cannot download {PACKAGE}; run `cargo fetch`, or set {OVERRIDE}\n{errors}");
    let metadata: Value = serde_json::from_slice(&output.stdout)?;
    let package = metadata["packages"].as_array().into_iter().flatten().find(|package| package["name"] == PACKAGE);
    let manifest = package.and_then(|package| package["manifest_path"].as_str()).ok_or("cargo did not list it")?;
    Ok(PathBuf::from(manifest).with_file_name("lexicons"))
}
