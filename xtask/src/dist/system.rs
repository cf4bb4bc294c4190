//! The tarball and the Debian package. `host_executable` writes their man pages and completions.

use super::stage::{LICENSES, Stage, VERSION, normalize_modes, timestamp};
use super::target::GLIBC;
use crate::process::{checked, command, files_below, root};
use anyhow::Result;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const DOCUMENTS: [&str; 7] = [
    "README.md",
    "CHANGELOG.md",
    "SECURITY.md",
    "docs",
    "packaging/monitoring",
    "packaging/highwater.service.d",
    "packaging/move_sqs.py",
];
const UNITS: [&str; 2] = ["packaging/highwater.service", "packaging/highwater.socket"];
const SETTINGS: &str = "packaging/highwater.toml";

/// Laid out like `/usr/local`.
pub fn tarball(stage: &Stage, host_executable: &Path, out: &Path) -> Result<PathBuf> {
    let (name, temporary) = (stage.target.tarball_stem(), tempfile::tempdir()?);
    let prefix = temporary.path().join(&name);
    install(stage, host_executable, &prefix)?;
    checked(command("cp").args(UNITS).arg(SETTINGS).arg(prefix.join("share/doc/highwater")))?;
    normalize_modes(&prefix)?;
    let path = out.join(format!("{name}.tar.gz"));
    let mut tar = command(if cfg!(target_os = "macos") { "gtar" } else { "tar" });
    tar.args(["--format=gnu", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]);
    tar.arg(format!("--mtime=@{}", timestamp())).arg("--use-compress-program=gzip -n");
    checked(tar.arg("-cf").arg(&path).arg(&name).current_dir(&temporary))?;
    Ok(path)
}

pub fn deb(stage: &Stage, host_executable: &Path, out: &Path) -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let tree = temporary.path();
    install(stage, host_executable, &tree.join("usr"))?;
    fs::rename(tree.join("usr/share/zsh/site-functions"), tree.join("usr/share/zsh/vendor-completions"))?;
    checked(command("gzip").arg("-9nr").arg(tree.join("usr/share/man")))?;
    fs::write(tree.join("usr/share/doc/highwater/copyright"), checked(command("cat").args(LICENSES))?)?;
    checked(command("cp").arg(SETTINGS).arg(create(tree, "etc/highwater")?))?;
    let units = create(tree, "usr/lib/systemd/system")?;
    for unit in UNITS {
        let text = fs::read_to_string(root().join(unit))?.replace("/usr/local/bin/", "/usr/bin/");
        // The comment before the first section is about installing by hand.
        let sections = &text[text.find("[Unit]").unwrap_or(0)..];
        fs::write(units.join(unit.trim_start_matches("packaging/")), sections)?;
    }

    let mut size_kib = 0;
    for file in files_below(tree)? {
        size_kib += file.metadata()?.len().div_ceil(1024);
    }
    checked(command("cp").args(["-R", "packaging/debian"]).arg(tree.join("DEBIAN")))?;
    let (control, architecture) = (tree.join("DEBIAN/control"), stage.target.cpu.debian_name());
    // The unit's `ExecReload` runs the `kill` of procps.
    let depends = format!("libc6 (>= {GLIBC}), procps");
    let fields =
        format!("Version: {VERSION}\nArchitecture: {architecture}\nInstalled-Size: {size_kib}\nDepends: {depends}\n");
    fs::write(&control, fs::read_to_string(&control)? + &fields)?;
    normalize_modes(tree)?;
    // Ubuntu's default, zstd, is too new for Debian 11.
    let options = ["--root-owner-group", "-Zgzip", "-z6", "--build"];
    checked(command("dpkg-deb").args(options).args([tree, out]).env("SOURCE_DATE_EPOCH", timestamp())).map(drop)
}

fn install(stage: &Stage, host_executable: &Path, prefix: &Path) -> Result<()> {
    let highwater = || {
        // Help texts show the values of environment variables.
        let mut command = Command::new(host_executable);
        command.env_clear();
        command
    };
    fs::hard_link(stage.executable(), create(prefix, "bin")?.join("highwater"))?;
    fs::hard_link(stage.library(), create(prefix, "lib")?.join(stage.target.library()))?;
    checked(highwater().arg("man").arg(create(prefix, "share/man/man1")?))?;
    for (shell, directory, file) in [
        ("bash", "share/bash-completion/completions", "highwater"),
        ("zsh", "share/zsh/site-functions", "_highwater"),
        ("fish", "share/fish/vendor_completions.d", "highwater.fish"),
    ] {
        fs::write(create(prefix, directory)?.join(file), checked(highwater().args(["completions", shell]))?)?;
    }
    let documents = create(prefix, "share/doc/highwater")?;
    checked(command("cp").arg("-R").args(DOCUMENTS).args(LICENSES).args([stage.notices(), documents])).map(drop)
}

fn create(parent: &Path, directory: &str) -> Result<PathBuf> {
    let path = parent.join(directory);
    fs::create_dir_all(&path)?;
    Ok(path)
}
