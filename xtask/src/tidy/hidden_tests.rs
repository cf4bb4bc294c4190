//! Plain `cargo test` lists each test that it leaves out as ignored, with the reason.

use crate::process::{files_below, root};
use crate::sizes::source_files;
use std::path::{Path, PathBuf};

/// Starts the comment above the modules whose tests all need the feature `system-tools`.
const MARKER: &str = "// These need ";

/// The attribute that each of their tests has, without white space.
const IGNORED: &str = r#"#[cfg_attr(not(feature="system-tools"),ignore="#;

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).expect("a readable file")
}

/// The names of the modules that are declared after the marker.
fn marked_modules(source: &str) -> Vec<&str> {
    let lines = source.lines().skip_while(|line| !line.starts_with(MARKER));
    lines.filter_map(|line| line.trim_start_matches("pub ").strip_prefix("mod ")?.strip_suffix(';')).collect()
}

/// The files of a module that `main.rs` or `mod.rs` declares.
fn module_files(parent: &Path, module: &str) -> Vec<PathBuf> {
    let directory = parent.with_file_name(module);
    let mut files = if directory.is_dir() { files_below(&directory).expect("a readable directory") } else { vec![] };
    files.push(directory.with_extension("rs"));
    files.retain(|file| file.is_file() && file.extension() == Some("rs".as_ref()));
    assert!(!files.is_empty(), "{} declares {module}, which has no file beside it", parent.display());
    files
}

/// The names of the tests that lack the attribute after `#[test]`.
fn unmarked_tests(source: &str) -> Vec<&str> {
    let tests = source.split("#[test]").skip(1).filter_map(|test| test.split_once("fn "));
    let unmarked = tests.filter(|(attributes, _)| !String::from_iter(attributes.split_whitespace()).contains(IGNORED));
    unmarked.filter_map(|(_, function)| function.split('(').next()).collect()
}

/// The sources of the integration tests.
fn test_sources() -> Vec<PathBuf> {
    let files = source_files().expect("the work tree can be read").into_iter();
    let is_test = |path: &PathBuf| path.strip_prefix(root()).is_ok_and(|path| path.iter().any(|part| part == "tests"));
    files.filter(is_test).collect()
}

#[test]
fn no_feature_hides_a_test() {
    for path in test_sources() {
        let source = read(&path);
        let mut conditions = source.lines().map(str::trim).filter(|line| line.starts_with("#[cfg("));
        let hiding = conditions.find(|line| line.contains(r#""system-tools""#) || line.contains(r#""s3""#));
        assert_eq!(hiding, None, "{}: ignore the tests with `cfg_attr` instead", path.display());
    }
}

#[test]
fn tests_that_need_system_tools_are_ignored_without_them() {
    let mut modules = 0;
    for parent in test_sources() {
        for module in marked_modules(&read(&parent)) {
            modules += 1;
            for file in module_files(&parent, module) {
                let source = read(&file);
                let unmarked = unmarked_tests(&source);
                assert!(unmarked.is_empty(), "in {}, add `{IGNORED}…)]` to {unmarked:?}", file.display());
            }
        }
    }
    assert!(modules > 20, "only {modules} modules follow a comment that starts with `{MARKER}`");
}

#[test]
fn test_without_the_attribute_is_found() {
    let marked = "#[test]\n#[cfg_attr(not(feature = \"system-tools\"), ignore = \"why\")]\nfn marked() {}\n";
    assert_eq!(unmarked_tests(&format!("{marked}#[test]\nfn missed() {{}}\n{marked}")), ["missed"]);
    assert_eq!(marked_modules("mod a;\n// These need curl.\nmod b;\npub mod c;\n"), ["b", "c"]);
}
