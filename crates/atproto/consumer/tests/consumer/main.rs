//! Tests of the follower and the relay model, on valid and invalid streams.

mod follower;
mod frames;
mod machine;
mod model;
mod network;
mod relay;
mod stream;
mod violations;
