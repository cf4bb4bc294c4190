//! Tests of the protocol on a simulated bucket, and of the stored format.

mod damage;
mod kept;
mod provider;
mod simulation;
mod upkeep;
