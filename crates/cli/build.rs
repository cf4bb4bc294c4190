//! Embeds the SQLite extension in the executable for `cargo install`, which keeps only executables.

use std::env::{var, var_os};
use std::path::{Path, PathBuf};

fn main() {
    println!("cargo::rerun-if-env-changed=HIGHWATER_EMBED_EXTENSION");
    println!("cargo::rustc-check-cfg=cfg(embed_extension)");
    // Cargo marks its own git checkouts with this file.
    if var_os("HIGHWATER_EMBED_EXTENSION").is_some() || Path::new("../../.cargo-ok").exists() {
        // The extension is a dependency, so cargo links it before it compiles the executable.
        let out = PathBuf::from(var_os("OUT_DIR").expect("cargo sets it"));
        let suffix = if var("CARGO_CFG_TARGET_VENDOR").is_ok_and(|vendor| vendor == "apple") { "dylib" } else { "so" };
        println!("cargo::rustc-env=EXTENSION_FILE={}/../../../deps/libhighwater_sqlite.{suffix}", out.display());
        println!("cargo::rustc-cfg=embed_extension");
    }
}
