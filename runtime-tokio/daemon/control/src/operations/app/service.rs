//! The parameter with which a route selects one service of a stack.

use serde::Deserialize;

use crate::declaration::route::Described;

pub(super) const SERVICE_QUERY: Described = &[("service", "Only this service of a Compose stack")];

#[derive(Deserialize)]
pub(super) struct ServiceQuery {
    pub(super) service: Option<String>,
}
