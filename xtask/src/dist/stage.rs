//! The files that all packages of a target share: the stripped binaries and the licence notices.

use super::target::{System, Target};
use super::{compile, notices};
use crate::process::{checked, command};
use anyhow::Result;
use std::path::{Path, PathBuf};
use std::process::Command;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
pub const LICENSES: [&str; 2] = ["LICENSE-APACHE", "LICENSE-MIT"];

/// A directory with the executable and the extension.
pub struct Build {
    pub target: Target,
    pub directory: PathBuf,
    /// Whether it was linked for the target's oldest supported version, instead of this machine's libraries.
    pub is_cross: bool,
}

impl Build {
    pub fn native(directory: &Path) -> Self {
        Self { target: Target::HOST, directory: directory.to_owned(), is_cross: false }
    }
}

pub struct Stage {
    pub target: Target,
    pub is_cross: bool,
    directory: tempfile::TempDir,
}

impl Stage {
    pub fn new(build: &Build) -> Result<Self> {
        let stage = Self { target: build.target, is_cross: build.is_cross, directory: tempfile::tempdir()? };
        for name in ["highwater", build.target.library()] {
            let built = build.directory.join(name);
            build.target.check_header(&built)?;
            let staged = stage.path().join(name);
            compile::strip(&built, &staged)?;
            if build.is_cross && build.target.system == System::Musl {
                // The musllinux policy requires Alpine's name for the C library. Every musl loader accepts it.
                let libc = format!("libc.musl-{}.so.1", build.target.cpu.name());
                let mut patchelf = Command::new(compile::cross_tools()?.join("patchelf"));
                checked(patchelf.args(["--replace-needed", "libc.so", &libc]).arg(staged))?;
            }
        }
        std::fs::write(stage.notices(), notices::text(build.target)?)?;
        normalize_modes(stage.path())?;
        Ok(stage)
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    pub fn executable(&self) -> PathBuf {
        self.path().join("highwater")
    }

    pub fn library(&self) -> PathBuf {
        self.path().join(self.target.library())
    }

    pub fn notices(&self) -> PathBuf {
        self.path().join("THIRD-PARTY-NOTICES.txt")
    }
}

/// Removes the effect of the umask.
pub fn normalize_modes(directory: &Path) -> Result<()> {
    checked(command("chmod").args(["-R", "u=rwX,go=rX"]).arg(directory)).map(drop)
}

/// The time of packaged files in Unix seconds: `SOURCE_DATE_EPOCH`, or that of the commit.
pub fn timestamp() -> String {
    const EARLIEST_ZIP_TIME: &str = "315532800";
    let of_commit = |_| checked(command("git").args(["log", "-1", "--no-show-signature", "--format=%ct"]));
    std::env::var("SOURCE_DATE_EPOCH").or_else(of_commit).as_deref().unwrap_or(EARLIEST_ZIP_TIME).trim().to_owned()
}
