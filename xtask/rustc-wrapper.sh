#!/bin/sh
# Compiles one target of the workspace for `cargo xtask`, and checks it with clippy and rustdoc in the same build.
# `cargo clippy` and `cargo doc` would first check every dependency again, which takes minutes.
#
# Cargo runs this script with the path of rustc and its arguments, and stores the warnings that it prints.

# Cargo also calls it to query the compiler.
[ -n "$CARGO_CRATE_NAME" ] || exec "$@"

# A lint must not stop the build, or the tests could not run. The steps `lints` and `docs` fail on any warning.
set -- "$@" --cap-lints=warn

for argument; do
    [ "$argument" = --test ] || continue
    # Optimizing a test harness takes longer than it saves, and a cargo profile cannot tell it from its library.
    # The exceptions are the store's tests, which generate gigabytes of data, and the model checker.
    [ "$CARGO_CRATE_NAME" = store ] || [ "$CARGO_CRATE_NAME" = highwater_replica ] || set -- "$@" -C opt-level=0
    exec clippy-driver "$@"
done

case "$CARGO_PKG_NAME $CARGO_CRATE_NAME ${CARGO_BIN_NAME:+bin}" in
    # Fuzz targets have no `main` without libFuzzer, so they are not linked.
    "highwater-fuzz "*" bin") exec clippy-driver "$@" -C linker=true ;;
    *" build_script_build "*) exec clippy-driver "$@" ;;
esac

clippy-driver "$@" || exit

# Rustdoc takes the same arguments, except those about the compiler's output.
shift
skip=
for argument; do
    shift
    case "$skip$argument" in
        --out-dir | -C | -l) skip=value ;;
        value* | --emit=*) skip= ;;
        --json=*) set -- "$@" --json=diagnostic-rendered-ansi ;;
        *) set -- "$@" "$argument" ;;
    esac
done
[ -z "$CARGO_BIN_NAME" ] || set -- "$@" --document-private-items --allow=rustdoc::private_intra_doc_links
pages=$(mktemp -d) || exit
trap 'rm -r "$pages"' EXIT
rustdoc "$@" --out-dir "$pages"
