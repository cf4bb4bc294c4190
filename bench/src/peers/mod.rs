//! Third-party servers to compare Highwater with, found on `PATH` and started on loopback.
//!
//! Their clients write prepared bytes on the same load generator as ours, so no side pays for a client library.

pub mod nats;
pub mod rabbitmq;
pub mod redis;
pub mod ursula;
