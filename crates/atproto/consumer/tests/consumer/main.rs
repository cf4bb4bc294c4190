//! Tests of the follower and the relay model, on valid and invalid streams.

mod following;
mod frames;
mod held;
mod machine;
mod mistakes;
mod network;
mod relaying;
mod stream;
