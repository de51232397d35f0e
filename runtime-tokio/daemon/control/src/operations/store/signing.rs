//! What signed roots and proofs share.

use quorate_proof::{Root, RootSignature};
use quorate_prover::ProverError;

use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::protocol::{Code, Failure};

/// Signs a root with the node's newest key.
pub(super) fn sign(handles: &NodeHandles, root: Root, time_ms: u64) -> RootSignature {
    let identity = handles.node.identity();
    let key = identity.newest();
    root.sign(key.id().0, time_ms, |message| key.sign(message).to_bytes())
}

pub(super) fn prover_failure(error: ProverError) -> Failure {
    let code = match error {
        ProverError::Node(error) => return node_failure(*error),
        ProverError::Query(_) => Code::Usage,
        ProverError::NoStore => Code::Unreachable,
        ProverError::Incomplete | ProverError::MemoryLimit { .. } | ProverError::TooLarge => {
            Code::Refused
        }
        _ => Code::Failed,
    };
    Failure::new(code, error.to_string())
}
