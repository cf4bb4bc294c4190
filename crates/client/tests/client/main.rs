//! The client against loopback servers.

mod failover;
mod socket;
mod tls;
