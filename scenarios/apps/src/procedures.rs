//! Restores, releases, jobs and the other procedures, interleaved and cut at any step.

use quorate_sim::trial::Named;

pub(crate) static SCENARIOS: [Named; 0] = [];
