//! The published vectors of the protocol, and whole repositories.

mod crosscheck;
mod crypto;
mod data_model;
mod golden;
mod lexicon;
mod limits;
mod mst;
mod reads;
mod reference_tree;
mod repositories;
mod repository;
mod syntax;
mod vectors;
