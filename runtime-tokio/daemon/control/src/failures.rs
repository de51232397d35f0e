//! Converts node errors into failures, each with an exit code and a one-sentence message.

use std::path::Path;

use quorate_core::store::WriteError;
use quorate_runtime_tokio::disk::storage::{FILE_NAME, StorageError};
use quorate_runtime_tokio::host::HostError;
use quorate_runtime_tokio::host::handle::Stopped;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::content::ContentError;
use quorate_runtime_tokio::node::data_dir::{DataDirError, awaits_rebuild, home_of};

use super::backup_state::restore_advice;
use super::handles::NodeHandles;
use super::protocol::{Code, Failure};

/// Converts the error of a write into a failure, adding the remedy where one is known.
pub(super) fn write_failure(handles: &NodeHandles, error: NodeError) -> Failure {
    match error {
        NodeError::Write(WriteError::CatchingUp) if handles.node.was_suspect() => {
            let remedy = if handles.running {
                "writes resume once every member has confirmed that no entries are missing"
            } else {
                "start the node with `quorate up`, so that the other members can supply any missing entries"
            };
            let message = format!(
                "{} is a copy, an old backup or damaged, and writing from it could fork this \
                 node's chain: {remedy}; or, if no newer data exists anywhere, accept it with \
                 `quorate doctor --trust-disk`",
                handles.data.display()
            );
            Failure::refused(message)
        }
        NodeError::Write(WriteError::NotAMember) if home_of(&handles.data).is_some() => {
            let message = "this node is not a member of the store yet: a member that has the store \
                           invites it as soon as they are connected. Try again in a moment";
            Failure::refused(message)
        }
        NodeError::Write(lost @ WriteError::Lost { .. }) => {
            Failure::refused(lost_entries_message(&lost))
        }
        // The entry may have reached the disk before the node stopped.
        stopped @ NodeError::Stopped => node_failure(stopped).unanswered(),
        other => node_failure(other),
    }
}

/// Returns a message that describes lost entries and how to recover if no other node has them.
pub(super) fn lost_entries_message(lost: &WriteError) -> String {
    format!(
        "{lost}. If no other node has the lost data, save the readable data with `quorate \
         export`, then proceed as if the disk were lost: start in an empty directory that \
         contains only `identity.key`"
    )
}

/// Converts a node error into a failure with the matching exit code.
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
        NodeError::Damaged { .. } | NodeError::DiskFull { .. } => Code::Storage,
        NodeError::Key(_) => Code::Failed,
        NodeError::Content(error) => match error {
            ContentError::Nobody(_) | ContentError::Stopped => Code::Unreachable,
            ContentError::Busy | ContentError::Nowhere => Code::Refused,
            ContentError::TooLong => Code::Usage,
            ContentError::Full | ContentError::Disk(_) => Code::Storage,
        },
        NodeError::Host(error) => host_code(error),
    };
    let failure = Failure::new(code, error.to_string());
    if is_disk_full(&error) { failure.with(DISK_FULL, true) } else { failure }
}

impl From<NodeError> for Failure {
    fn from(error: NodeError) -> Failure {
        node_failure(error)
    }
}

impl From<Stopped> for Failure {
    fn from(error: Stopped) -> Failure {
        Failure::unreachable(error.to_string())
    }
}

/// The detail of a failure whose cause is a full disk, which has the same code as a failing one.
pub const DISK_FULL: &str = "disk_full";

fn is_disk_full(error: &NodeError) -> bool {
    matches!(
        error,
        NodeError::Content(ContentError::Full)
            | NodeError::DiskFull { .. }
            | NodeError::Host(HostError::Storage(StorageError::DiskFull(_)))
    )
}

/// Returns the exit code for a host error.
pub fn host_code(error: &HostError) -> Code {
    match error {
        HostError::Storage(error) => storage_code(error),
        HostError::Undecodable { .. } => Code::Storage,
        HostError::Bind { .. } => Code::Listen,
        HostError::Panicked(_) => Code::Failed,
    }
}

/// Converts an error in opening the data directory into a failure with the matching exit code.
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

/// Like [`data_dir_failure`], for the directory `data`. Says what to do about a damaged log.
pub fn open_failure(data: &Path, error: &DataDirError) -> Failure {
    match error {
        DataDirError::Storage(error) if error.is_damage() => damaged_log(data, error),
        DataDirError::Storage(error @ StorageError::DiskFull(_)) => full_disk(data, error),
        other => data_dir_failure(other),
    }
}

/// Like [`open_failure`], for an error of the node that starts or runs on `data`.
pub fn store_failure(data: &Path, error: NodeError) -> Failure {
    match error {
        NodeError::Host(HostError::Storage(error)) if error.is_damage() => {
            damaged_log(data, &error)
        }
        NodeError::Host(HostError::Storage(error @ StorageError::DiskFull(_))) => {
            full_disk(data, &error)
        }
        other => node_failure(other),
    }
}

fn full_disk(data: &Path, error: &StorageError) -> Failure {
    Failure::new(storage_code(error), format!("the disk of {} is full: {error}", data.display()))
}

fn damaged_log(data: &Path, error: &StorageError) -> Failure {
    let remedy = match awaits_rebuild(data) {
        true => "It is rebuilt from the store's members when it is next opened".to_owned(),
        false => format!(
            "This node knows no other member that has the store. If there is one, move this file \
             away, start the node and join again. Otherwise keep this directory, start a node on a \
             new one, and {}",
            restore_advice(&home_of(data).unwrap_or_else(|| data.to_owned()))
        ),
    };
    Failure::storage(format!("{}: {error}. {remedy}", data.join(FILE_NAME).display()))
}

fn storage_code(error: &StorageError) -> Code {
    match error {
        StorageError::Locked { .. } => Code::Refused,
        _ => Code::Storage,
    }
}

/// Explains why the PEM file at `path` has no usable private key.
pub fn pem_key_error(path: &std::path::Path, error: &dyn std::fmt::Display) -> String {
    match std::fs::read_to_string(path).is_ok_and(|text| text.contains("ENCRYPTED")) {
        true => "the key is encrypted: remove its passphrase with `openssl pkey -in KEY -out NEW`"
            .to_owned(),
        false => format!("invalid private key: {error}"),
    }
}
