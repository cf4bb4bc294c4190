#!/bin/sh
# Compiles the workspace's test harnesses without optimization, which would take longer than it saves.
# A Cargo profile cannot tell a harness from its library. Cargo passes the path of rustc and its arguments.

case "$CARGO_CRATE_NAME" in
    # The store's tests generate gigabytes of data, and the other harness has the model checker.
    store | highwater_replica) exec "$@" ;;
esac

for argument; do
    [ "$argument" != --test ] || exec "$@" -C opt-level=0
done
exec "$@"
