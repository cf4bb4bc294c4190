//! End-to-end tests with real processes on the real disk: the server, the tools, and programs that load the SQLite
//! extension, including kills and network failures.

#![cfg_attr(not(feature = "system-tools"), allow(dead_code, reason = "helpers of the other tests"))]

mod activation;
mod cluster;
mod cold;
mod command_setup;
mod content;
mod declared;
mod divergence;
mod documentation;
mod edge;
mod fixture;
mod health;
mod interrupted;
mod joining;
mod lab;
mod load;
mod offsite;
mod operations;
mod pds;
mod problems;
mod reports;
mod server;
mod session;
mod shim;
mod subscriptions;
mod tcp_proxy;
mod user_input;

// These need Python, curl, systemd, or the system's SQLite library and shell.
#[cfg(feature = "system-tools")]
mod backup;
#[cfg(feature = "system-tools")]
mod branches;
#[cfg(feature = "system-tools")]
mod capture;
#[cfg(feature = "system-tools")]
mod chaos;
#[cfg(feature = "system-tools")]
mod chunks;
#[cfg(feature = "system-tools")]
mod command_line;
#[cfg(feature = "system-tools")]
mod commands;
#[cfg(feature = "system-tools")]
mod copies;
#[cfg(feature = "system-tools")]
mod crash;
#[cfg(feature = "system-tools")]
mod database;
#[cfg(feature = "system-tools")]
mod database_files;
#[cfg(feature = "system-tools")]
mod database_setup;
#[cfg(feature = "system-tools")]
mod exec;
#[cfg(feature = "system-tools")]
mod existing;
#[cfg(feature = "system-tools")]
mod failover;
#[cfg(feature = "system-tools")]
mod fencing;
#[cfg(feature = "system-tools")]
mod handover;
#[cfg(feature = "system-tools")]
mod history;
#[cfg(feature = "system-tools")]
mod hosts;
#[cfg(feature = "system-tools")]
mod keyed;
#[cfg(all(feature = "system-tools", target_os = "linux"))]
mod packaging;
#[cfg(feature = "system-tools")]
mod processes;
#[cfg(feature = "system-tools")]
mod queues;
#[cfg(feature = "system-tools")]
mod readers;
#[cfg(feature = "system-tools")]
mod reference;
#[cfg(feature = "system-tools")]
mod replicas;
#[cfg(feature = "system-tools")]
mod restored;
#[cfg(feature = "system-tools")]
mod rollback;
#[cfg(feature = "system-tools")]
mod rust;
#[cfg(feature = "system-tools")]
mod stress;
#[cfg(feature = "system-tools")]
mod switched;
#[cfg(feature = "system-tools")]
mod tenants;
#[cfg(feature = "system-tools")]
mod unreachable;
#[cfg(feature = "system-tools")]
mod upgrade;
