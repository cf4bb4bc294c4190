//! Checks the web console: whether the committed bundle is current, and the browser tests.

use crate::{interop, process};
use anyhow::{Result, ensure};
use std::fs::{read, read_dir};

pub fn test() -> Result<()> {
    let (folder, built) = (process::root().join("console"), interop::target().join("console"));
    interop::install_packages(&folder)?;
    for arguments in [&["build", "--", "--outDir", &built.to_string_lossy()][..], &["test"]] {
        let mut npm = process::command("npm");
        npm.args(["run", "--silent"])
            .args(arguments)
            .current_dir(&folder)
            .env("HIGHWATER_BIN", interop::target().join("debug/highwater"));
        ensure!(npm.status()?.success(), "`npm run {}` failed in console/", arguments[0]);
    }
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
