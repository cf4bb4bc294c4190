//! The client against loopback servers.

mod socket;
mod tls;
