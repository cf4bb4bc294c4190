//! # Purpose
//! Names the SQLite extension that Cargo has built together with the calling crate. Cargo keeps a dependency's files in
//! a directory whose name has a hash, and tells only the compiler. So the macro reads the compiler's arguments.
//!
//! # Modules
//! None.
//!
//! # Invariants
//! The path is never that of another build, whose features or source may differ.
//!
//! # Must not depend on
//! Any other crate.

use proc_macro::{Literal, TokenStream, TokenTree};
use std::path::Path;

/// Expands to the extension's path. The caller must be an executable or a test that depends on `highwater-sqlite`.
///
/// The file exists only in a real build. In an editor the text is empty.
#[proc_macro]
pub fn extension_file(_: TokenStream) -> TokenStream {
    let arguments = Vec::from_iter(std::env::args_os().filter_map(|argument| argument.into_string().ok()));
    TokenTree::from(Literal::string(&find(&arguments).unwrap_or_default())).into()
}

/// The extension lies beside the Rust library of the same crate.
fn find(arguments: &[String]) -> Option<String> {
    let library = arguments.iter().find_map(|argument| argument.strip_prefix("highwater_sqlite="))?;
    let is_for_apple = match arguments.array_windows().find(|[flag, _]| flag == "--target") {
        Some([_, target]) => target.contains("-apple-"),
        None => cfg!(target_vendor = "apple"),
    };
    let name = if is_for_apple { "libhighwater_sqlite.dylib" } else { "libhighwater_sqlite.so" };
    Some(Path::new(library).with_file_name(name).to_str()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extension_is_beside_the_library_and_named_for_the_target() {
        let found = |line: &str| find(&Vec::from_iter(line.split(' ').map(str::to_owned)));
        let libraries = "--extern rusqlite=/a/librusqlite.rlib --extern highwater_sqlite=/b/libhighwater_sqlite.rlib";
        for (target, suffix) in [("aarch64-apple-darwin", "dylib"), ("x86_64-unknown-linux-musl", "so")] {
            let expected = format!("/b/libhighwater_sqlite.{suffix}");
            assert_eq!(found(&format!("rustc --target {target} {libraries}")), Some(expected));
        }
        assert_eq!(found("rustc --extern rusqlite=/a/librusqlite.rlib"), None);
    }
}
