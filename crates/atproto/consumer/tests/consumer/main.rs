//! Tests of the follower (a verifying firehose consumer) and the relay model, on valid and invalid firehose streams.

mod follower;
mod frames;
mod machine;
mod model;
mod network;
mod relay;
mod stream;
mod violations;
