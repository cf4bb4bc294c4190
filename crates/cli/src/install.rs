//! Provides the parts of an installation besides the executable: the SQLite extension, completions and man pages.

use crate::arguments::{self, ExtensionCommand};
use crate::exit::{self, Status};
use crate::output;
use anyhow::{Context as _, Result};
use highwater_base::Digest;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

// Only a build that embeds the extension calls its macro.
use highwater_built as _;

/// The extension is a dependency, so cargo links it before it compiles the executable.
#[cfg(embed_extension)]
const EMBEDDED: Option<&[u8]> = Some(include_bytes!(highwater_built::extension_file!()));
#[cfg(not(embed_extension))]
const EMBEDDED: Option<&[u8]> = None;

pub fn cache() -> Option<PathBuf> {
    user_directory("XDG_CACHE_HOME", ".cache")
}

fn user_directory(variable: &str, default: &str) -> Option<PathBuf> {
    let set = std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    Some(set.or_else(|| Some(std::env::home_dir()?.join(default)))?.join("highwater"))
}

pub fn extension(ExtensionCommand::Path { json }: &ExtensionCommand) -> Result<()> {
    let name = format!("libhighwater_sqlite{}", std::env::consts::DLL_SUFFIX);
    let path = match EMBEDDED {
        Some(library) => {
            let data = user_directory("XDG_DATA_HOME", ".local/share").context("set HOME or XDG_DATA_HOME")?;
            let failed = || format!("cannot write to {}; set XDG_DATA_HOME to a writable directory", data.display());
            unpack(library, &data, &name).with_context(failed)?
        }
        None => find(&std::env::current_exe()?.with_file_name(""), &name)?,
    };
    if *json {
        return output::json(&serde_json::json!({ "path": path.to_string_lossy() }));
    }
    Ok(writeln!(std::io::stdout(), "{}", path.display())?)
}

/// Looks where a build, the tarball and the wheel put the library.
fn find(bin: &Path, name: &str) -> Result<PathBuf> {
    let mut folders = [".", "../lib", "../highwater_db"].map(|folder| bin.join(folder)).to_vec();
    folders.extend(last_built_as_dependency(bin, name));
    for python in ["../lib", "../lib64"].iter().flat_map(|lib| fs::read_dir(bin.join(lib))).flatten().flatten() {
        folders.extend(["site-packages", "dist-packages"].map(|site| python.path().join(site).join("highwater_db")));
    }
    folders.iter().find_map(|folder| folder.join(name).canonicalize().ok()).ok_or_else(|| {
        let advice = "copy it there, or repeat `cargo install` with HIGHWATER_EMBED_EXTENSION=1";
        exit::with(Status::NotFound, format!("{name} is not in {} or in ../lib; {advice}", bin.display()))
    })
}

/// `cargo run` leaves the library in one of these folders, which has a hash of the build's settings in its path.
fn last_built_as_dependency(bin: &Path, name: &str) -> Option<PathBuf> {
    let folders = fs::read_dir(bin.join("build/highwater-sqlite")).ok()?.flatten().map(|it| it.path().join("out"));
    let built = folders.filter_map(|folder| Some((folder.join(name).metadata().ok()?.modified().ok()?, folder)));
    built.max().map(|(_, folder)| folder)
}

/// Writes the embedded library below `data`. Each build has its own directory, and the file is replaced by a rename,
/// because a process may have it mapped.
fn unpack(library: &[u8], data: &Path, name: &str) -> Result<PathBuf> {
    let folder = data.join(Digest::of(library).to_string().replace(|c: char| !c.is_alphanumeric(), ""));
    let (path, temporary) = (folder.join(name), folder.join(format!("{}.new", std::process::id())));
    if !fs::read(&path).is_ok_and(|found| found == library) {
        fs::create_dir_all(&folder)?;
        fs::write(&temporary, library)?;
        fs::rename(&temporary, &path)?;
    }
    Ok(path)
}

pub fn completions(shell: clap_complete::Shell) -> Result<()> {
    // The generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut arguments::command(), "highwater", &mut script);
    Ok(std::io::stdout().write_all(&script)?)
}

pub fn man(directory: &Path) -> Result<()> {
    let written =
        fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(arguments::command(), directory));
    written.with_context(|| format!("cannot write to {}", directory.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_library_of_a_build_is_found() {
        let bin = tempfile::tempdir().expect("a folder");
        for (hash, age_s) in [("a", 60), ("b", 0), ("c", 120)] {
            let folder = bin.path().join("build/highwater-sqlite").join(hash).join("out");
            fs::create_dir_all(&folder).expect("created");
            let time = std::time::SystemTime::now() - std::time::Duration::from_secs(age_s);
            fs::File::create(folder.join("lib.so")).and_then(|file| file.set_modified(time)).expect("written");
        }
        assert!(find(bin.path(), "lib.so").expect("found").ends_with("b/out/lib.so"));
    }

    #[test]
    fn an_unpacked_library_is_repaired_and_never_replaced_by_another_build() {
        let data = tempfile::tempdir().expect("a folder");
        let unpack = |library| unpack(library, data.path(), "lib.so").expect("unpacked");
        fs::write(unpack(b"one"), b"o").expect("truncated");
        assert_eq!([unpack(b"one"), unpack(b"two")].map(|path| fs::read(path).expect("readable")), [b"one", b"two"]);
    }
}
