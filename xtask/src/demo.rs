//! Runs the demos: the short one of the README, and the full one with Django, jobs, deploys and nginx.

use crate::dist::compile::target_directory;
use crate::process::{self, command};
use crate::{first_tier, tools};
use anyhow::{Context as _, Result, bail, ensure};
use std::path::{Path, PathBuf};

pub const ARGUMENTS: &str = "[--install] [--from DIRECTORY] [--full] [--quick]";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Demo {
    Short,
    Full,
    /// The full demo with fewer writes and faults.
    Quick,
}

impl Demo {
    /// CI's step for it, by which `tools` knows what it needs.
    fn step(self) -> &'static str {
        if self == Self::Short { "demo-short" } else { "demo-full" }
    }

    /// Builds what it needs, and returns the directory of the result.
    fn build(self) -> Result<PathBuf> {
        if self != Self::Short {
            process::build()?;
            return Ok(target_directory().join("debug"));
        }
        println!("demo: building highwater without optimization; the first build takes several minutes");
        first_tier::build_product()
    }

    fn run_on(self, built: &Path) -> Result<()> {
        let python = if self == Self::Short { process::plain_python()? } else { process::python()? };
        let mut script = command(&python);
        match self {
            Self::Short => script.arg("demo/short.py").arg(built),
            Self::Full => script.arg("demo/run.py").env("DEMO_BUILT", built),
            Self::Quick => script.args(["demo/run.py", "--quick"]).env("DEMO_BUILT", built),
        };
        let status = script.status().with_context(|| format!("{python} could not be started"))?;
        ensure!(status.success(), "the demo ended with {status}");
        Ok(())
    }

    /// Runs it on CI's build.
    pub fn test(self) -> Result<()> {
        self.run_on(&target_directory().join("debug"))
    }
}

/// `cargo xtask demo`. It checks the arguments and the tools first, because the build takes minutes.
pub fn show(arguments: &[&str]) -> Result<()> {
    let mut flags = arguments.to_vec();
    let from = process::take_from(&mut flags)?;
    let demo = select(&flags)?;
    if let Some(directory) = &from {
        ensure!(directory.join("highwater").is_file(), "{} has no executable named highwater", directory.display());
    }
    if flags.contains(&"--install") {
        tools::install(&[demo.step()])?;
    }
    tools::check(&[demo.step()])?;
    let built = match from {
        Some(directory) => directory,
        None => demo.build()?,
    };
    demo.run_on(&built)
}

fn select(flags: &[&str]) -> Result<Demo> {
    if let Some(unknown) = flags.iter().find(|flag| !["--install", "--full", "--quick"].contains(flag)) {
        bail!("unknown argument {unknown}\nusage: cargo xtask demo {ARGUMENTS}");
    }
    if flags.contains(&"--quick") {
        Ok(Demo::Quick)
    } else if flags.contains(&"--full") {
        Ok(Demo::Full)
    } else {
        Ok(Demo::Short)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_demo_is_the_default_and_quick_implies_the_full_one() {
        let selected = |flags| select(flags).expect("known flags");
        assert_eq!(selected(&["--install"]), Demo::Short);
        assert_eq!(selected(&["--full"]), Demo::Full);
        assert_eq!(selected(&["--quick"]), Demo::Quick);
        assert_eq!(selected(&["--quick", "--full"]), Demo::Quick);
        assert!(select(&["--ful"]).is_err());
    }
}
