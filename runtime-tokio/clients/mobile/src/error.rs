//! The exported error, and the classification of the library's errors.

use std::io;
use std::path::Path;

use quorate_core::store::WriteError;
use quorate_runtime_tokio::disk::storage::StorageError;
use quorate_runtime_tokio::host::HostError;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::content::ContentError;
use quorate_runtime_tokio::node::data_dir::DataDirError;
use quorate_runtime_tokio::node::stores::StoresError;

pub(crate) type Result<T, E = QuorateError> = std::result::Result<T, E>;

/// Why a call failed. A failed write has changed nothing, unless the error is `Storage` or
/// `Internal`.
#[derive(Clone, Debug, thiserror::Error, uniffi::Error)]
#[uniffi(flat_error)]
pub(crate) enum QuorateError {
    /// An argument is malformed or exceeds a limit.
    #[error("{0}")]
    InvalidArgument(String),
    /// The ticket is malformed, or was issued for another node.
    #[error("{0}")]
    InvalidTicket(String),
    /// The store or file does not exist.
    #[error("{0}")]
    NotFound(String),
    /// A change removes a key or set member that does not exist.
    #[error("{0}")]
    KeyNotFound(String),
    /// The store's name is taken, or the node already has data and cannot join another mesh.
    #[error("{0}")]
    AlreadyExists(String),
    /// The key holds a value of another type.
    #[error("{0}")]
    WrongType(String),
    /// The node has not been admitted to the store yet. Sync, and try again.
    #[error("{0}")]
    NotMember(String),
    /// The node can never write again: it was removed, is a mirror, or has forked its chain.
    #[error("{0}")]
    Revoked(String),
    /// The data directory was restored from a backup or is damaged, and writes are refused.
    #[error("{0}")]
    WriteFenced(String),
    /// The device's clock is, or was, too far ahead.
    #[error("{0}")]
    ClockAhead(String),
    /// A peer is unreachable, or the node is busy. Try again later.
    #[error("{0}")]
    Unavailable(String),
    /// The call needs the network, and the node is suspended.
    #[error("this call needs the network, but the node is suspended: call resume() first")]
    Suspended,
    /// The node was shut down.
    #[error("the node was shut down: open it again")]
    Closed,
    /// Another node has the data directory open.
    #[error("{0}")]
    InUse(String),
    /// The disk is full, or the memory limit is reached.
    #[error("{0}")]
    Full(String),
    /// A file is unreadable, unwritable or corrupt.
    #[error("{0}")]
    Storage(String),
    /// A bug in Quorate.
    #[error("internal error: {0}")]
    Internal(String),
}

impl QuorateError {
    pub(crate) fn file(path: &Path, error: &io::Error) -> QuorateError {
        let message = format!("{}: {error}", path.display());
        match error.kind() {
            io::ErrorKind::NotFound => Self::NotFound(message),
            io::ErrorKind::StorageFull => Self::Full(message),
            _ => Self::Storage(message),
        }
    }
}

impl From<WriteError> for QuorateError {
    fn from(error: WriteError) -> Self {
        let message = error.to_string();
        match error {
            WriteError::NotAMember => Self::NotMember(message),
            WriteError::Removed | WriteError::Forked | WriteError::Mirror => Self::Revoked(message),
            WriteError::WrongType { .. } => Self::WrongType(message),
            WriteError::NotFound { .. } | WriteError::NotInSet { .. } => Self::KeyNotFound(message),
            WriteError::Lost { .. } => Self::WriteFenced(message),
            WriteError::ClockAhead { .. } => Self::ClockAhead(message),
            WriteError::CatchingUp | WriteError::Busy | WriteError::Unread { .. } => {
                Self::Unavailable(message)
            }
            _ => Self::InvalidArgument(message),
        }
    }
}

impl From<NodeError> for QuorateError {
    fn from(error: NodeError) -> Self {
        let message = error.to_string();
        match error {
            NodeError::Write(error) => error.into(),
            NodeError::Content(error) => error.into(),
            NodeError::Host(error) => error.into(),
            NodeError::Join(_) => Self::AlreadyExists(message),
            NodeError::OtherGuest { .. } => Self::InvalidTicket(message),
            NodeError::Forgotten => Self::Unavailable(message),
            NodeError::Full { .. } => Self::Full(message),
            // Sessions outlast the calls that use them, so a node stops early only if its disk fails.
            NodeError::Stopped | NodeError::Damaged { .. } => Self::Storage(message),
            _ => Self::Internal(message),
        }
    }
}

impl From<ContentError> for QuorateError {
    fn from(error: ContentError) -> Self {
        let message = error.to_string();
        match error {
            ContentError::Nobody(_) | ContentError::Busy => Self::Unavailable(message),
            ContentError::Full => Self::Full(message),
            ContentError::TooLong => Self::InvalidArgument(message),
            _ => Self::Storage(message),
        }
    }
}

impl From<HostError> for QuorateError {
    fn from(error: HostError) -> Self {
        match error {
            HostError::Storage(error) => error.into(),
            HostError::Panicked(message) => Self::Internal(message),
            error => Self::Storage(error.to_string()),
        }
    }
}

impl From<StorageError> for QuorateError {
    fn from(error: StorageError) -> Self {
        let message = error.to_string();
        match error {
            StorageError::Locked { .. } => Self::InUse(message),
            StorageError::DiskFull(_) => Self::Full(message),
            _ => Self::Storage(message),
        }
    }
}

impl From<DataDirError> for QuorateError {
    fn from(error: DataDirError) -> Self {
        match error {
            DataDirError::Storage(error) => error.into(),
            DataDirError::Missing(path) => Self::Storage(format!(
                "{} was deleted while the node was open: shut the node down and open it again",
                path.display()
            )),
            error => Self::Storage(error.to_string()),
        }
    }
}

impl From<StoresError> for QuorateError {
    fn from(error: StoresError) -> Self {
        let message = error.to_string();
        match error {
            StoresError::Node(error) => (*error).into(),
            StoresError::DataDir(error) => error.into(),
            StoresError::Taken(_) => Self::AlreadyExists(message),
            StoresError::Unknown(_) => Self::NotFound(message),
            StoresError::Io { .. } => Self::Storage(message),
            _ => Self::InvalidArgument(message),
        }
    }
}

impl From<tokio::task::JoinError> for QuorateError {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::Internal(error.to_string())
    }
}
