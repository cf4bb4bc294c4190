//! # Purpose
//! Lets two test programs share the modules in `crates/cli/tests/e2e`. The program `e2e` has every test, and
//! `first_tier` compiles only those that are marked `#[first_tier(…)]`. A `cfg` cannot do this, because Cargo gives all
//! targets of a package the same configuration.
//!
//! # Modules
//! None.
//!
//! # Invariants
//! Neither attribute changes the body of a test.
//!
//! # Must not depend on
//! Any other crate. Only tests may depend on this one.

use proc_macro::{TokenStream, TokenTree};

/// Puts a test into the first tier. The attribute goes below `#[test]`, and names a variant of `promise::Promise`.
#[proc_macro_attribute]
pub fn first_tier(promise: TokenStream, function: TokenStream) -> TokenStream {
    // With this constant, the compiler reports a misspelled promise, and a promise that has no test.
    let usage = format!("const _: crate::promise::Promise = crate::promise::Promise::{promise};");
    prepend(&usage, function)
}

/// Replaces the built-in `#[test]` in the program `first_tier`, and removes each test that is not marked.
#[proc_macro_attribute]
pub fn test(_arguments: TokenStream, function: TokenStream) -> TokenStream {
    if function.clone().into_iter().any(is_mark) {
        prepend("#[::core::prelude::v1::test]", function)
    } else {
        TokenStream::new()
    }
}

/// Whether the token is the bracketed part of `#[first_tier(…)]`.
fn is_mark(token: TokenTree) -> bool {
    let TokenTree::Group(group) = token else { return false };
    group.stream().into_iter().next().is_some_and(|name| name.to_string() == "first_tier")
}

fn prepend(source: &str, function: TokenStream) -> TokenStream {
    let mut tokens: TokenStream = source.parse().expect("valid Rust");
    tokens.extend(function);
    tokens
}
