//! To come.

use crate::scenario::Named;

pub(crate) static SCENARIOS: [Named; 0] = [];
