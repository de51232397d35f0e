//! What the operations that manage secondary stores share.

use quorate_runtime_tokio::node::stores::{Stores, StoresError};

use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::protocol::{Code, Failure};

pub(super) fn stores(handles: &NodeHandles) -> Result<&Stores, Failure> {
    handles.stores.as_ref().ok_or_else(|| match handles.running {
        true => Failure::usage("secondary stores are managed through the main store: omit --store"),
        false => Failure::unreachable("secondary stores require a running node: `quorate up`"),
    })
}

pub(super) fn stores_failure(error: StoresError) -> Failure {
    let code = match error {
        StoresError::Node(error) => return node_failure(*error),
        StoresError::BadName(_) => Code::Usage,
        StoresError::Taken(_) | StoresError::TooMany | StoresError::First => Code::Refused,
        StoresError::Unknown(_) => Code::NotFound,
        StoresError::DataDir(_) | StoresError::Io { .. } => Code::Storage,
    };
    Failure::new(code, error.to_string())
}
