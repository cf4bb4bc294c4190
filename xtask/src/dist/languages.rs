//! The wheel and the npm package.

use super::compile::cross_tools;
use super::stage::{LICENSES, Stage, VERSION, normalize_modes, timestamp};
use super::target::System;
use crate::interop::{install_packages, install_python, target};
use crate::process::{checked, command, root};
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The Python that has the build backend, the linters, HTTPX, Django, gunicorn and SQLAlchemy.
pub fn python() -> Result<String> {
    let environment = root().join(target()).join("packages-venv");
    install_python(&root().join("clients/python/requirements.txt"), &environment)?;
    Ok(environment.join("bin/python").display().to_string())
}

pub fn wheel(stage: &Stage, out: &Path) -> Result<PathBuf> {
    let (tag, temporary) = (stage.target.wheel_tag(), tempfile::tempdir_in(out)?);
    let mut hatchling = command(&python()?);
    hatchling.args(["-m", "hatchling", "build", "--target", "wheel", "--directory"]).arg(temporary.path());
    hatchling.env("HIGHWATER_ARTIFACTS", stage.path()).env("SOURCE_DATE_EPOCH", timestamp());
    if stage.is_cross {
        hatchling.env("HIGHWATER_WHEEL_PLATFORM", &tag);
    }
    checked(&mut hatchling)?;
    let built = fs::read_dir(&temporary)?.next().context("hatchling wrote no wheel")??;
    if stage.is_cross && stage.target.system != System::MacOs {
        audit(&built.path(), &tag)?;
    }
    let wheel = out.join(built.file_name());
    fs::rename(built.path(), &wheel)?;
    Ok(wheel)
}

/// Fails if the binaries need other libraries or symbol versions than `tag` promises.
fn audit(wheel: &Path, tag: &str) -> Result<()> {
    let report = checked(Command::new(cross_tools()?.join("auditwheel")).arg("show").arg(wheel))?;
    // The first quoted word is the tag that the contents are consistent with.
    ensure!(report.split('"').nth(1) == Some(tag), "auditwheel does not confirm {tag}:\n{report}");
    println!("auditwheel confirms {tag}");
    Ok(())
}

pub fn compile_typescript(out: &Path) -> Result<()> {
    let source = root().join("clients/node");
    install_packages(&source)?;
    checked(command("node").args(["node_modules/.bin/tsc", "--outDir"]).arg(out).current_dir(&source)).map(drop)
}

pub fn npm(stages: &[Stage], out: &Path) -> Result<PathBuf> {
    let temporary = tempfile::tempdir()?;
    let package = temporary.path();
    compile_typescript(&package.join("dist"))?;
    let (mut systems, mut cpus) = (BTreeSet::new(), BTreeSet::new());
    for stage in stages {
        let directory = package.join(stage.target.npm_directory());
        fs::create_dir_all(&directory)?;
        checked(command("cp").args([stage.library(), stage.notices(), directory]))?;
        systems.insert(if stage.target.system == System::MacOs { "darwin" } else { "linux" });
        cpus.insert(stage.target.cpu.node_name());
    }
    let mut manifest: Value = serde_json::from_slice(&fs::read(root().join("clients/node/package.json"))?)?;
    manifest["version"] = json!(VERSION);
    manifest["os"] = json!(systems);
    manifest["cpu"] = json!(cpus);
    fs::write(package.join("package.json"), serde_json::to_vec_pretty(&manifest)?)?;
    fs::copy(root().join("docs/databases/node.md"), package.join("README.md"))?;
    checked(command("cp").args(LICENSES).arg(package))?;
    normalize_modes(package)?;
    let pack = ["pack", "--loglevel=error", "--pack-destination"];
    let printed = checked(command("npm").args(pack).arg(out).current_dir(package))?;
    Ok(out.join(printed.trim()))
}
