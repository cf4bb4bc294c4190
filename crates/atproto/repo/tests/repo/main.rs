//! Tests against the protocol's published test vectors, and tests of whole repositories.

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
