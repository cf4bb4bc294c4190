//! Calls that differ between Linux and macOS. Both modules have the same functions.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
// Compiled everywhere, so that every build type-checks it.
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), expect(dead_code))]
mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(crate) use linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub(crate) use portable::*;
