//! Runs unchanged programs under `protect`, and destroys their files under load.

use crate::interop::{install_packages, install_python, target, unless_installed};
use crate::process::{self, command, root, run};
use anyhow::{Context as _, Result, ensure};

/// Arguments other than `--from` go to `interop/applications/check.py`.
pub fn check(arguments: &[&str]) -> Result<()> {
    let mut words = arguments.to_vec();
    let folder = root().join("interop/applications");
    let [python, conda, debug] =
        ["applications-venv", "applications-conda", "debug"].map(|name| root().join(target()).join(name));
    let list = folder.join("conda.txt");
    unless_installed(&list, &conda, || {
        let create = ["create", "--yes", "--quiet", "--override-channels", "--channel=conda-forge"];
        let paths = ["--prefix", &*conda.to_string_lossy(), "--file", &*list.to_string_lossy()];
        run("micromamba", &[&create[..], &paths].concat())
            .context("Gitea and Temporal come from conda-forge, which needs micromamba on the PATH")
    })?;
    install_python(&folder.join("requirements.txt"), &python)?;
    install_packages(&folder)?;
    let built = match process::take_from(&mut words)? {
        Some(built) => built,
        // The busy stores use a mock of S3.
        None => {
            run("cargo", &["build", "--locked", "--package=highwater", "--features=highwater/s3"]).map(|()| debug)?
        }
    };
    let path = format!("{}/bin:{}/bin:{}", python.display(), conda.display(), std::env::var("PATH")?);
    let mut script = command(&python.join("bin/python").to_string_lossy());
    let status = script.arg(folder.join("check.py")).arg(built).args(words).env("PATH", path).status()?;
    ensure!(status.success(), "the check of the applications ended with {status}");
    Ok(())
}
