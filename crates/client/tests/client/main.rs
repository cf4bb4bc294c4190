//! The client against loopback servers.

mod contract;
mod failover;
mod socket;
mod tls;
