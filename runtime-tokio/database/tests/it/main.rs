//! Databases of real programs: followed, kept, restored and copied.

mod capture;
mod copy;
mod folder;
mod past;
mod program;
mod refused;
mod replica;
mod sqlite;
