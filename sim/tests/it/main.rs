//! Integration tests of the simulator, with one file per guarantee. [`toys`] has the machines that
//! they use.
//!
//! They form one binary, because each separate binary would compile the simulator for these
//! machines again.

mod capsule;
mod cursor;
mod determinism;
mod disks;
mod faults;
mod guided;
mod liveness;
mod network;
#[path = "../../../tests/harness/not_run.rs"]
mod not_run;
mod picture;
mod registers;
mod runs;
mod shiviz;
mod shrink;
mod small;
mod toys;
