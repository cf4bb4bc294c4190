//! Gives a real server a wrong clock or a hung disk, through the library in `shim.c`.

use crate::fixture::{ProcessOutput, program};
use std::path::{Path, PathBuf};

/// Compiles the library into `folder`, and returns the value for `LD_PRELOAD`.
pub fn build(folder: &Path) -> PathBuf {
    let (library, mut compiler) = (folder.join("shim.so"), program("cc"));
    compiler.args(["-shared", "-fPIC", "-o"]).arg(&library).args(["-xc", "-", "-ldl"]);
    ProcessOutput::of(&mut compiler, include_bytes!("shim.c")).ok();
    library
}

/// A fault of the server on one data directory. It outlasts restarts, and ends when this is dropped.
pub struct Injected(PathBuf);

impl Injected {
    pub fn clock_ahead(data: &Path) -> Self {
        Self::flag(data.with_extension("clock"))
    }

    pub fn stalled_disk(data: &Path) -> Self {
        Self::flag(data.with_extension("stall"))
    }

    fn flag(path: PathBuf) -> Self {
        std::fs::write(&path, "").expect("the flag is written");
        Self(path)
    }
}

impl Drop for Injected {
    fn drop(&mut self) {
        drop(std::fs::remove_file(&self.0));
    }
}
