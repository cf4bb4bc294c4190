//! The process tests that `cargo xtask test` runs: those that are marked `#[first_tier(…)]` in the modules below.
//! `main.rs` is the program with all tests.

#![allow(dead_code, unused_imports, reason = "the modules also hold the helpers of the tests that are left out")]

#[macro_use(first_tier, test)]
extern crate highwater_tiers;

mod backup;
mod branches;
mod capture;
mod chunks;
mod cluster;
mod cold;
mod commands;
mod content;
mod crash;
mod database;
mod declared;
mod divergence;
mod documentation;
mod edge;
mod fencing;
mod fixture;
mod handover;
mod health;
mod history;
mod hosts;
mod lab;
mod load;
mod offsite;
mod operations;
mod pds;
mod problems;
mod promise;
mod queues;
mod readers;
mod reference;
mod replicas;
mod reports;
mod restored;
mod rollback;
mod rust;
mod server;
mod session;
mod shim;
mod strict_bucket;
mod switched;
mod tcp_proxy;
mod unreachable;
mod upgrade;
