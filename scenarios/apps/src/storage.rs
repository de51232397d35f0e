//! What is kept, salvaged and deleted on a disk.

use quorate_sim::trial::Named;

pub(crate) static SCENARIOS: [Named; 0] = [];
