//! What the changes of keys share: where they are allowed, how long they wait, and how they fail.

use std::time::Duration;

use quorate_runtime_tokio::node::keys::KeyError;

use crate::failures::write_failure;
use crate::handles::NodeHandles;
use crate::keys::file_failure;
use crate::protocol::{Code, Failure};

/// How long a change waits for the stores of a running node to follow it.
pub(super) const SWITCH_WAIT: Duration = Duration::from_secs(3);
/// How often it looks.
pub(super) const SWITCH_POLL: Duration = Duration::from_millis(50);

pub(super) fn check_is_main_store(handles: &NodeHandles) -> Result<(), Failure> {
    match handles.first {
        Some(_) => Err(Failure::usage("a node has one key for all its stores: omit --store")),
        None => Ok(()),
    }
}

pub(super) fn failure(handles: &NodeHandles, error: KeyError) -> Failure {
    let code = match error {
        KeyError::Node(error) => return write_failure(handles, *error),
        KeyError::File(error) => return file_failure(&error),
        KeyError::NotAMember(_) => Code::NotFound,
        KeyError::OtherNode(_) => Code::Usage,
        _ => Code::Refused,
    };
    Failure::new(code, error.to_string())
}
