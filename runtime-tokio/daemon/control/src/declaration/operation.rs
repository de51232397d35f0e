//! What a node can be asked to do.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::output::{OutputKind, ShowOneOf};
use crate::handles::{NodeHandles, Replies};
use crate::protocol::properties::Properties;
use crate::protocol::{Failure, Family, ReplyType};

/// An operation. The type's fields are its arguments, and one without any is a unit struct.
pub trait Operation: Serialize + DeserializeOwned + Clone + Debug + Send + Sync + 'static {
    const FAMILY: Family;
    /// Its name on the socket, within the family.
    const NAME: &'static str;

    type Reply: ReplyType + ShowOneOf;

    /// Returns what it changes, how it is audited, and whether it must be confirmed.
    fn properties(&self) -> Properties<'_>;

    /// Does the work, on the node.
    fn run(
        self,
        context: Context<'_>,
        replies: &Replies<Self::Reply>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Returns how a command prints the replies.
    fn output(&self) -> OutputKind {
        OutputKind::Rows
    }

    /// For [a preview](crate::protocol::properties::Confirmation::Preview): turns this into the request that does
    /// what `preview` describes, and returns the description. `None` ignores this reply.
    fn accept_preview(&mut self, preview: Self::Reply) -> Option<String> {
        drop(preview);
        None
    }

    /// If raw bytes follow the request's line: their length as the line gives it, and their place.
    fn payload(&mut self) -> Option<(usize, &mut Bytes)> {
        None
    }
}

/// Where an operation runs.
#[derive(Clone, Copy, Debug)]
pub struct Context<'a> {
    pub handles: &'a NodeHandles,
    /// The limit for each request that it makes to the cluster.
    pub timeout: Duration,
}
