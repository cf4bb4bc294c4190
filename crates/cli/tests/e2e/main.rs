//! End-to-end tests with real processes on the real disk: the server, the tools, and programs that load the SQLite
//! extension, including kills and network failures.

#[macro_use(first_tier)]
extern crate highwater_tiers;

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
mod promise;
mod reports;
mod server;
mod session;
mod shim;
mod strict_bucket;
mod subscriptions;
mod tcp_proxy;
mod user_input;

// These need Python, curl, systemd, or the system's SQLite library and shell.
mod backup;
mod branches;
mod capture;
mod chaos;
mod chunks;
mod command_line;
mod commands;
mod copies;
mod crash;
mod database;
mod database_files;
mod database_setup;
mod exec;
mod existing;
mod failover;
mod fencing;
mod handover;
mod history;
mod hosts;
mod keyed;
#[cfg(target_os = "linux")]
mod packaging;
mod processes;
mod queues;
mod readers;
mod reference;
mod replicas;
mod restored;
mod rollback;
mod rust;
mod stress;
mod switched;
mod tenants;
mod unreachable;
mod upgrade;
