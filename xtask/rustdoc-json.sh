#!/bin/sh
# Lets a stable rustdoc write JSON. Setting the variable for Cargo instead would check every dependency again.
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
