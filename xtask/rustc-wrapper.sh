#!/bin/sh
# Compiles test harnesses without optimization, and leaves the libraries that they test as the profile says.
# Optimizing a harness takes longer than it saves, and a cargo profile cannot tell the two apart.
for argument; do
    [ "$argument" = --test ] && exec "$@" -C opt-level=0
done
exec "$@"
