//! Tests that capture, store, restore and replicate the databases of real programs.

mod capture;
mod copy;
mod damage;
mod folder;
mod history;
mod prepare;
mod program;
mod refused;
mod replica;
mod sqlite;
