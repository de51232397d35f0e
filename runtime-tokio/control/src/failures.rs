//! What errors of a node come to: an exit code, and one sentence.

use quorate_core::store::WriteError;
use quorate_runtime_tokio::content::ContentError;
use quorate_runtime_tokio::host::HostError;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::data_dir::DataDirError;
use quorate_runtime_tokio::storage::StorageError;

use super::hosted::Hosted;
use super::protocol::{Code, Failure};

/// What a refused write comes to.
pub(super) fn write_failure(hosted: &Hosted, error: NodeError) -> Failure {
    match error {
        NodeError::Write(WriteError::CatchingUp) if hosted.node.was_suspect() => {
            let remedy = if hosted.running {
                "it writes again once every member has shown that nothing is lacking"
            } else {
                "start it with `quorate up`, so that the other members can show what it lacks"
            };
            let message = format!(
                "{} is a copy or an old backup, or damaged, and a node that goes on from one spoils its \
                 key: {remedy}; or, if nothing newer exists anywhere, accept it with \
                 `quorate doctor --trust-disk`",
                hosted.data.display()
            );
            Failure::new(Code::Refused, message)
        }
        NodeError::Write(lost @ WriteError::Lost { .. }) => {
            Failure::new(Code::Refused, lost_for_good(&lost))
        }
        // The entry may have reached the disk before the node stopped.
        stopped @ NodeError::Stopped => node_failure(stopped).unanswered(),
        other => node_failure(other),
    }
}

/// What was lost, and what is left to do where nobody has it.
pub(super) fn lost_for_good(lost: &WriteError) -> String {
    format!(
        "{lost}. If nobody has it, save what can be read with `quorate export`, and go on as if the disk were \
         lost: in an empty directory, with `identity.key` alone"
    )
}

/// The exit code and sentence of an error.
pub fn node_failure(error: NodeError) -> Failure {
    let code = match &error {
        NodeError::Write(WriteError::NotFound { .. } | WriteError::NotInSet { .. }) => {
            Code::NotFound
        }
        NodeError::Write(WriteError::TooMuch(_)) | NodeError::AddressTooLong => Code::Usage,
        NodeError::Write(_)
        | NodeError::Join(_)
        | NodeError::OtherGuest { .. }
        | NodeError::Prune(_)
        | NodeError::Load(_)
        | NodeError::Votes { .. }
        | NodeError::Full { .. }
        | NodeError::Forgotten => Code::Refused,
        NodeError::Stopped | NodeError::NoAddress => Code::Unreachable,
        NodeError::Damaged { .. } => Code::Storage,
        NodeError::Key(_) => Code::Failed,
        NodeError::Content(error) => match error {
            ContentError::Nobody(_) | ContentError::Stopped => Code::Unreachable,
            ContentError::Busy | ContentError::Nowhere => Code::Refused,
            ContentError::TooLong => Code::Usage,
            ContentError::Full | ContentError::Disk(_) => Code::Storage,
        },
        NodeError::Host(error) => host_code(error),
    };
    Failure::new(code, error.to_string())
}

/// The exit code of an error of the host.
pub fn host_code(error: &HostError) -> Code {
    match error {
        HostError::Storage(error) => storage_code(error),
        HostError::Undecodable { .. } => Code::Storage,
        HostError::Bind { .. } => Code::Listen,
        HostError::Panicked(_) => Code::Failed,
    }
}

/// The exit code and sentence of a data directory that cannot be used.
pub fn data_dir_failure(error: &DataDirError) -> Failure {
    let code = match error {
        DataDirError::Missing(_) => Code::NotFound,
        DataDirError::Exposed { .. } => Code::Refused,
        DataDirError::Storage(error) => storage_code(error),
        DataDirError::NotAKey { .. } | DataDirError::NoKey(_) | DataDirError::Io { .. } => {
            Code::Storage
        }
    };
    Failure::new(code, error.to_string())
}

fn storage_code(error: &StorageError) -> Code {
    match error {
        StorageError::Locked { .. } => Code::Refused,
        _ => Code::Storage,
    }
}
