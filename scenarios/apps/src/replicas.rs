//! One replica's file, record and log under many faults, without the rest of a node.

use quorate_sim::trial::Named;

pub(crate) static SCENARIOS: [Named; 0] = [];
