//! Checks the web console (whether the committed bundle is current, and the browser tests), and takes its picture.

use crate::{interop, process};
use anyhow::{Result, ensure};
use std::fs::{read, read_dir};

fn run_script(arguments: &[&str]) -> Result<()> {
    let mut npm = process::command("npm");
    npm.args(["run", "--silent"])
        .args(arguments)
        .current_dir(process::root().join("console"))
        .env("HIGHWATER_BIN", interop::target().join("debug/highwater"));
    ensure!(npm.status()?.success(), "`npm run {}` failed in console/", arguments[0]);
    Ok(())
}

/// Rewrites `docs/operations/console.png`.
pub fn picture() -> Result<()> {
    interop::install_packages(&process::root().join("console"))?;
    run_script(&["picture"])
}

pub fn test() -> Result<()> {
    let built = interop::target().join("console");
    interop::install_packages(&process::root().join("console"))?;
    run_script(&["build", "--", "--outDir", &built.to_string_lossy()])?;
    run_script(&["test"])?;
    for file in read_dir(&built)? {
        let file = file?;
        let committed = process::root().join("crates/http/console").join(file.file_name());
        ensure!(
            read(file.path())? == read(&committed)?,
            "{} is outdated: run `npm run build` in console/",
            committed.display()
        );
    }
    Ok(())
}
