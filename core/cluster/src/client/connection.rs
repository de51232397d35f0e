//! A client that waits for each answer, for sequences of requests that are written as `async` functions.

use core::fmt;

use quorate_machine::{NodeId, WallTime};

use crate::cluster::{Error, Levels, Request};
use crate::registry::Reply;

/// Why a cluster request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterError {
    /// The cluster returned an error.
    Refused(Error),
    /// The awaited condition did not occur within the timeout.
    TimedOut,
    /// The leader's response does not match the request.
    BadReply,
    /// The node has stopped.
    Stopped,
}

impl From<Error> for ClusterError {
    fn from(error: Error) -> ClusterError {
        ClusterError::Refused(error)
    }
}

impl fmt::Display for ClusterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ClusterError::Refused(error) => return error.fmt(f),
            ClusterError::TimedOut => "timed out waiting for the cluster",
            ClusterError::BadReply => "the leader's response does not match the request",
            ClusterError::Stopped => {
                "the node has stopped; the request may or may not have been executed"
            }
        })
    }
}

impl core::error::Error for ClusterError {}

/// One node's way to its cluster and to its clock.
#[doc(hidden)]
#[expect(async_fn_in_trait, reason = "callers know the type, and the simulator's is not `Send`")]
pub trait Connection {
    /// Returns the node's id.
    fn me(&self) -> NodeId;
    /// Reads the node's wall clock.
    fn wall(&self) -> WallTime;
    /// Waits for this many milliseconds.
    async fn sleep(&self, ms: u64);
    /// Sends a request. Unless the registry has refused it, a write that fails may still take effect.
    async fn request(&self, request: Request) -> Result<Reply, ClusterError>;
    /// Returns the feature levels of the members.
    async fn levels(&self) -> Result<Levels, ClusterError>;
}
