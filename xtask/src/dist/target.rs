//! The platforms that packages are built for, and their names in each package format.

use crate::process::{checked, command};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::io::Read as _;
use std::path::Path;

/// The oldest glibc that the packages run on.
pub const GLIBC: &str = "2.28";
/// The oldest macOS that the packages are linked for.
pub const MACOS: &str = "15.0";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cpu {
    X86_64,
    Aarch64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    Glibc,
    Musl,
    MacOs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    pub cpu: Cpu,
    pub system: System,
}

impl Cpu {
    pub fn name(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
        }
    }

    pub fn debian_name(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Aarch64 => "arm64",
        }
    }

    pub fn node_name(self) -> &'static str {
        match self {
            Self::X86_64 => "x64",
            Self::Aarch64 => "arm64",
        }
    }
}

impl Target {
    pub const HOST: Self = Self {
        cpu: if cfg!(target_arch = "aarch64") { Cpu::Aarch64 } else { Cpu::X86_64 },
        system: match (cfg!(target_os = "macos"), cfg!(target_env = "musl")) {
            (true, _) => System::MacOs,
            (false, true) => System::Musl,
            (false, false) => System::Glibc,
        },
    };

    pub fn all() -> impl Iterator<Item = Self> {
        let systems = [System::Glibc, System::Musl, System::MacOs].into_iter();
        systems.flat_map(|system| [Cpu::X86_64, Cpu::Aarch64].map(|cpu| Self { cpu, system }))
    }

    pub fn parse(triple: &str) -> Result<Self> {
        let known = Vec::from_iter(Self::all().map(Self::triple)).join(", ");
        let found = Self::all().find(|target| target.triple() == triple);
        found.with_context(|| format!("there is no target {triple}; there are {known}"))
    }

    pub fn triple(self) -> String {
        let system = match self.system {
            System::Glibc => "unknown-linux-gnu",
            System::Musl => "unknown-linux-musl",
            System::MacOs => "apple-darwin",
        };
        format!("{}-{system}", self.cpu.name())
    }

    /// The file name of the extension.
    pub fn library(self) -> &'static str {
        if self.system == System::MacOs { "libhighwater_sqlite.dylib" } else { "libhighwater_sqlite.so" }
    }

    /// The name of the tarball's top directory.
    pub fn tarball_stem(self) -> String {
        let (version, cpu) = (env!("CARGO_PKG_VERSION"), self.cpu.name());
        match self.system {
            System::Glibc => format!("highwater-{version}-linux-{cpu}"),
            System::Musl => format!("highwater-{version}-linux-{cpu}-musl"),
            System::MacOs => format!("highwater-{version}-macos-{cpu}"),
        }
    }

    pub fn wheel_tag(self) -> String {
        let cpu = self.cpu.name();
        let tag = match self.system {
            System::Glibc => format!("manylinux_{GLIBC}_{cpu}"),
            System::Musl => format!("musllinux_1_2_{cpu}"),
            System::MacOs => format!("macosx_{MACOS}_{}", cpu.replace("aarch64", "arm64")),
        };
        tag.replace('.', "_")
    }

    /// The extension's directory in the npm package. `clients/node/src/native.ts` derives the same name.
    pub fn npm_directory(self) -> String {
        let cpu = self.cpu.node_name();
        match self.system {
            System::Glibc => format!("native/linux-{cpu}"),
            System::Musl => format!("native/linux-{cpu}-musl"),
            System::MacOs => format!("native/darwin-{cpu}"),
        }
    }

    /// Cargo's metadata of every crate that the workspace can use on this target.
    pub fn cargo_packages(self) -> Result<Vec<Value>> {
        let query = ["metadata", "--locked", "--format-version=1", "--all-features", "--filter-platform"];
        let mut metadata: Value = serde_json::from_str(&checked(command("cargo").args(query).arg(self.triple()))?)?;
        Ok(serde_json::from_value(metadata["packages"].take())?)
    }

    /// Fails unless the header of this executable or library has the target's format and processor.
    pub fn check_header(self, path: &Path) -> Result<()> {
        const ELF: &[u8] = b"\x7fELF";
        const MACH_O: &[u8] = b"\xcf\xfa\xed\xfe";
        let mut header = [0; 20];
        let read = std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut header));
        read.with_context(|| format!("cannot read {}", path.display()))?;
        let (magic, cpu_offset, cpu_code) = match (self.system, self.cpu) {
            (System::MacOs, Cpu::X86_64) => (MACH_O, 4, 7),
            (System::MacOs, Cpu::Aarch64) => (MACH_O, 4, 12),
            (_, Cpu::X86_64) => (ELF, 18, 62),
            (_, Cpu::Aarch64) => (ELF, 18, 183),
        };
        let matches = header.starts_with(magic) && header[cpu_offset] == cpu_code;
        ensure!(matches, "{} was not built for {}", path.display(), self.triple());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn executable_of_another_processor_or_format_is_rejected() {
        let own = std::env::current_exe().expect("a path");
        for target in Target::all() {
            let same_format = (target.system == System::MacOs) == cfg!(target_os = "macos");
            assert_eq!(target.check_header(&own).is_ok(), same_format && target.cpu == Target::HOST.cpu, "{target:?}");
        }
    }
}
