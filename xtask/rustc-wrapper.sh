#!/bin/sh
# Compiles test harnesses without optimization, and leaves the libraries that they test as the profile says.
# Optimizing a harness takes longer than it saves, and a cargo profile cannot tell the two apart.

# The store's tests generate gigabytes of data.
[ "$CARGO_CRATE_NAME" = store ] && exec "$@"

for argument; do
    [ "$argument" = --test ] && exec "$@" -C opt-level=0
done
exec "$@"
