//! Access to a node's pub/sub, for operations and for HTTP's event streams.

use quorate_app_host::events::{EventError, Events};

use super::handles::NodeHandles;
use super::protocol::{Code, Failure};

/// Returns the node's pub/sub handle. Fails unless the node is running and the request addresses
/// the main store.
pub fn events(handles: &NodeHandles) -> Result<&Events, Failure> {
    handles.events.as_ref().ok_or_else(|| {
        let message = "events require a running node and are available only in the main store";
        Failure::unreachable(message)
    })
}

/// Converts a publish or subscribe error into a failure with the matching exit code.
#[must_use]
pub fn event_failure(error: EventError) -> Failure {
    let code = match error {
        EventError::TooLong(_) => Code::Usage,
        EventError::Stopped => Code::Unreachable,
        _ => Code::Refused,
    };
    Failure::new(code, error.to_string())
}
