//! Rules for dependencies between crates and on external crates.

use crate::process::root;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::LazyLock;

/// Pure crates (no I/O, clocks or threads), each with the dependencies that it may have besides `highwater-base`.
const PURE: [(&str, &[&str]); 11] = [
    ("highwater-api", &["serde", "serde_json", "utoipa"]),
    ("highwater-queue", &["blake3", "bytes", "croner", "jiff", "serde", "thiserror"]),
    ("highwater-replica", &["highwater-cluster", "highwater-consensus", "bytes", "serde"]),
    ("highwater-cluster", &["serde", "thiserror", "crc32c"]),
    ("highwater-base", &["serde", "jiff", "postcard", "bytes", "thiserror", "zerocopy", "blake3", "crc32c"]),
    ("highwater-stream", &["serde", "bytes", "thiserror", "zerocopy", "blake3", "crc32c"]),
    ("highwater-control", &["serde", "bytes", "thiserror", "zerocopy", "blake3", "crc32c"]),
    ("highwater-consensus", &["bytes", "thiserror", "zerocopy", "blake3", "crc32c", "raft", "slog"]),
    (
        "highwater-repo",
        &[
            "bytes",
            "thiserror",
            "base64",
            "bs58",
            "k256",
            "p256",
            "primeorder",
            "serde",
            "sha2",
            "data-encoding",
            "unicode-segmentation",
        ],
    ),
    ("highwater-consumer", &["highwater-repo", "bytes", "thiserror"]),
    // Accounts hold repositories, and `pds` builds them only through this crate.
    ("highwater-pds", &["highwater-repo", "bytes", "jiff", "thiserror"]),
];

/// From lowest to highest. A crate depends only on those listed before it.
const LAYERS: [&str; 34] = [
    "highwater-api",
    "highwater-base",
    "highwater-disk",
    "highwater-parallel",
    "highwater-objects",
    "highwater-stream",
    "highwater-control",
    "highwater-repo",
    "highwater-consumer",
    "highwater-pds",
    "highwater-consensus",
    "highwater-cluster",
    "highwater-replica",
    "highwater-queue",
    "highwater-peer",
    "highwater-wal",
    "highwater-store",
    "highwater-client",
    "highwater-sqlite",
    "highwater-bucket",
    "highwater-protect",
    "highwater-node",
    "highwater-host",
    "highwater-http",
    "highwater-xrpc",
    "highwater-server",
    "highwater-sim",
    "highwater-allocator",
    "highwater-built",
    "highwater-tiers",
    "highwater",
    "highwater-bench",
    "highwater-fuzz",
    "xtask",
];

/// Dependencies of consensus and storage, which are pinned to an exact version.
const PINNED: [&str; 9] = ["raft", "slog", "crc32c", "blake3", "zstd", "rustix", "k256", "p256", "primeorder"];

/// Not `--offline`: the metadata covers crates of other platforms, which no build downloads.
fn metadata() -> &'static Value {
    static METADATA: LazyLock<Value> = LazyLock::new(|| {
        serde_json::from_slice(&cargo("metadata --format-version 1 --locked")).expect("cargo metadata prints JSON")
    });
    &METADATA
}

fn cargo(arguments: &str) -> Vec<u8> {
    let output =
        Command::new(env!("CARGO")).args(arguments.split(' ')).current_dir(root()).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().unwrap_or_default()
}

fn packages(metadata: &Value) -> &Vec<Value> {
    metadata["packages"].as_array().expect("metadata lists packages")
}

/// Package name → (dependency, requirement), without those for tests.
fn edges(metadata: &Value) -> BTreeMap<&str, Vec<(&str, &str)>> {
    let ours = packages(metadata).iter().filter(|package| package["source"].is_null());
    ours.map(|package| {
        let dependencies = package["dependencies"].as_array().expect("a list of dependencies");
        let normal = dependencies.iter().filter(|dependency| text(dependency, "kind") != "dev");
        (text(package, "name"), normal.map(|d| (text(d, "name"), text(d, "req"))).collect())
    })
    .collect()
}

#[test]
fn pure_crates_depend_on_base_and_little_else() {
    let metadata = metadata();
    let edges = edges(metadata);
    for (name, outside) in PURE {
        for (dependency, _) in &edges[name] {
            let allowed = *dependency == "highwater-base" || outside.contains(dependency);
            assert!(allowed, "{name} must not depend on {dependency}");
        }
    }
}

#[test]
fn crates_depend_only_on_lower_layers() {
    let metadata = metadata();
    let rank = |name: &str| LAYERS.iter().position(|layer| *layer == name);
    for (name, dependencies) in edges(metadata) {
        let own = rank(name).unwrap_or_else(|| panic!("{name} is not listed in the layers"));
        for (dependency, _) in dependencies {
            assert!(rank(dependency).is_none_or(|other| other < own), "{name} must not depend on {dependency}");
        }
    }
}

/// Also through another crate, so that a database in a bucket builds without the server.
#[test]
fn protecting_a_database_needs_no_server() {
    let edges = edges(metadata());
    for name in ["highwater-objects", "highwater-bucket", "highwater-protect"] {
        let mut pending = vec![name];
        while let Some(next) = pending.pop() {
            let is_server = ["highwater-node", "highwater-http", "highwater-server"].contains(&next);
            assert!(!is_server, "{name} must not depend on {next}");
            pending.extend(edges.get(next).into_iter().flatten().map(|(dependency, _)| *dependency));
        }
    }
}

#[test]
fn no_raft_type_leaves_consensus() {
    let metadata = metadata();
    for (name, dependencies) in edges(metadata) {
        let uses = dependencies.iter().any(|(dependency, _)| *dependency == "raft");
        assert!(!uses || name == "highwater-consensus", "{name} must not depend on raft");
    }
}

#[test]
fn consensus_and_storage_are_pinned_exactly() {
    let metadata = metadata();
    for (name, dependencies) in edges(metadata) {
        for (dependency, requirement) in dependencies {
            let exact = requirement.starts_with('=');
            assert!(exact || !PINNED.contains(&dependency), "{name}: {dependency} {requirement} is not exact");
        }
    }
}

/// CI builds everything once, with the features of the tests, so it never sees the release configuration.
#[test]
fn shipped_binaries_contain_no_planted_bugs() {
    let planted = |selection: &str| {
        let tree = cargo(&format!("tree --locked --format {{f}} --prefix none {selection}"));
        String::from_utf8_lossy(&tree).contains("planted")
    };
    assert!(planted("--package highwater-sim"));
    assert!(!planted("--workspace --edges no-dev"));
}

#[test]
fn no_test_hides_in_a_disabled_harness() {
    let (metadata, files) = (metadata(), crate::sizes::source_files().expect("readable sources"));
    let ours = packages(metadata).iter().filter(|package| package["source"].is_null());
    let targets = ours.flat_map(|package| package["targets"].as_array().expect("a list"));
    for target in targets.filter(|target| target["test"] == false) {
        let folder = std::path::Path::new(text(target, "src_path")).parent().expect("a folder");
        for path in files.iter().filter(|path| folder.ends_with("src") && path.starts_with(folder)) {
            let has_tests = std::fs::read_to_string(path).expect("readable").contains("#[cfg(test)]");
            assert!(!has_tests, "{} has tests: remove `test = false` from its Cargo.toml", path.display());
        }
    }
}

fn deny_file() -> toml::Table {
    let text = std::fs::read_to_string(root().join("deny.toml")).expect("deny.toml is there");
    text.parse().expect("deny.toml is TOML")
}

#[test]
fn every_dependency_has_a_permitted_licence_and_comes_from_the_registry() {
    let (deny, metadata) = (deny_file(), metadata());
    let listed = deny["licenses"]["allow"].as_array().expect("a list");
    let allowed: BTreeSet<&str> = listed.iter().filter_map(toml::Value::as_str).collect();
    for package in packages(metadata).iter().filter(|package| !package["source"].is_null()) {
        let name = text(package, "name");
        assert!(text(package, "source").starts_with("registry+"), "{name} does not come from the registry");
        assert!(permitted(text(package, "license"), &allowed), "{name}: {}", package["license"]);
    }
}

/// Whether an SPDX expression can be met: in each part joined by AND, one of the alternatives is allowed.
fn permitted(expression: &str, allowed: &BTreeSet<&str>) -> bool {
    let expression = expression.replace(['(', ')'], "").replace('/', " OR ");
    let alternatives = |part: &str| part.split(" OR ").any(|licence| allowed.contains(licence.trim()));
    !expression.is_empty() && expression.split(" AND ").all(alternatives)
}

#[test]
fn denied_crates_are_absent_and_every_exception_has_a_reason() {
    let (deny, metadata) = (deny_file(), metadata());
    let present: BTreeSet<&str> = packages(metadata).iter().map(|package| text(package, "name")).collect();
    for entry in deny["bans"]["deny"].as_array().expect("a list") {
        let name = entry["name"].as_str().expect("a name");
        assert!(!present.contains(name), "{name} is denied: {}", entry["reason"]);
    }
    let ignored = deny["advisories"]["ignore"].as_array().expect("a list");
    assert_eq!(ignored.len(), 3, "an advisory is ignored only with raft 0.7.0's reasons");
    for entry in ignored {
        assert!(entry["reason"].as_str().is_some_and(|reason| reason.len() > 20), "{entry} has no reason");
    }
}
