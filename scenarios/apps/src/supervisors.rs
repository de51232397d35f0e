//! Supervisors against a registry, without consensus and disks.

use quorate_sim::trial::Named;

pub(crate) static SCENARIOS: [Named; 0] = [];
