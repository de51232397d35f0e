//! An operation of any type, on its way to a node.

use std::any::Any;
use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::operation::{Context, Operation};
use crate::client::output::{Output, OutputKind};
use crate::handles::{NodeHandles, Replies, ReplySender};
use crate::protocol::properties::{Effect, Properties};
use crate::protocol::wire::{NO_ARGUMENTS, RequestLine};
use crate::protocol::{Failure, Family, FindDecoder, Reply, ReplyType, tagged};

/// The limit for each request that an operation makes to the cluster, unless its sender sets another.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// A request to a node. Every [`Operation`] converts into one.
#[derive(Debug)]
pub struct Request {
    operation: Box<dyn AnyOperation>,
    timeout: Option<Duration>,
}

impl<O: Operation> From<O> for Request {
    fn from(operation: O) -> Request {
        Request { operation: Box::new(operation), timeout: None }
    }
}

impl Clone for Request {
    fn clone(&self) -> Request {
        Request { operation: self.operation.duplicate(), timeout: self.timeout }
    }
}

impl Request {
    /// Creates a request with a limit for each request that it makes to the cluster.
    pub fn within(timeout: Duration, operation: impl Into<Request>) -> Request {
        Request { timeout: Some(timeout), ..operation.into() }
    }

    /// Sets that limit, unless the request has one.
    #[must_use]
    pub fn or_within(self, timeout: Duration) -> Request {
        Request { timeout: self.timeout.or(Some(timeout)), ..self }
    }

    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    #[must_use]
    pub fn family(&self) -> Family {
        self.operation.name().0
    }

    /// Returns the operation, if it has this type.
    #[must_use]
    pub fn get<O: Operation>(&self) -> Option<&O> {
        (&*self.operation as &dyn Any).downcast_ref()
    }

    pub fn get_mut<O: Operation>(&mut self) -> Option<&mut O> {
        (&mut *self.operation as &mut dyn Any).downcast_mut()
    }

    /// Returns the operation's properties, with those of its family.
    #[must_use]
    pub fn properties(&self) -> Properties<'_> {
        let mut properties = self.operation.own_properties();
        properties.needs_running_node |= self.family().is_online();
        properties.shows_ids |= self.family().shows_ids();
        properties
    }

    /// Returns whether the request changes any state, so that its outcome is unknown if no reply
    /// arrives.
    #[must_use]
    pub fn changes(&self) -> bool {
        self.properties().effect != Effect::Read
    }

    /// See [`Operation::output`].
    #[must_use]
    pub fn output(&self) -> OutputKind {
        self.operation.output_kind()
    }

    /// Prints one of the request's replies. Returns `false` if stdout is closed or no further replies are needed.
    pub fn print(&self, reply: Reply, out: &mut Output) -> Result<bool, Failure> {
        match reply {
            Reply::Lines(text) => out.bytes(&text),
            Reply::Piece(piece) => out.bytes(&piece),
            reply => self.operation.print(reply, out),
        }
    }

    /// See [`Operation::accept_preview`].
    pub fn accept_preview(&mut self, preview: Reply) -> Option<String> {
        self.operation.accept(preview)
    }

    pub(crate) fn payload(&mut self) -> Option<(usize, &mut Bytes)> {
        self.operation.raw_bytes()
    }

    pub(crate) fn expected_replies(&self) -> FindDecoder {
        self.operation.expected_replies()
    }

    /// Appends the request's line, and its raw bytes if it has any.
    pub fn append_to(&mut self, lines: &mut Vec<u8>) {
        let (family, name) = self.operation.name();
        let arguments = self.operation.arguments();
        let timeout = Some(self.timeout());
        RequestLine { family, name: name.to_owned(), timeout, arguments }.write(lines);

        lines.push(b'\n');
        if let Some((_, payload)) = self.payload() {
            lines.extend_from_slice(payload);
        }
    }

    /// Runs the handler alone. [`crate::execute`] adds the checks and the audit line.
    pub(crate) fn run(
        self,
        handles: &NodeHandles,
        replies: ReplySender,
    ) -> BoxFuture<'_, Result<(), Failure>> {
        let context = Context { handles, timeout: self.timeout() };
        self.operation.start(context, replies)
    }
}

pub(super) fn parse<O: Operation>(arguments: &[u8]) -> serde_json::Result<Request> {
    // A unit struct ignores any fields, which a later version may have added.
    let arguments = if size_of::<O>() == 0 { NO_ARGUMENTS } else { arguments };
    tagged::read::<O>(arguments).map(Request::from)
}

trait AnyOperation: Any + Debug + Send + Sync {
    fn name(&self) -> (Family, &'static str);
    fn own_properties(&self) -> Properties<'_>;
    fn duplicate(&self) -> Box<dyn AnyOperation>;
    fn arguments(&self) -> Vec<u8>;
    fn raw_bytes(&mut self) -> Option<(usize, &mut Bytes)>;
    fn expected_replies(&self) -> FindDecoder;
    fn output_kind(&self) -> OutputKind;
    fn print(&self, reply: Reply, out: &mut Output) -> Result<bool, Failure>;
    fn accept(&mut self, preview: Reply) -> Option<String>;
    fn start(
        self: Box<Self>,
        context: Context<'_>,
        replies: ReplySender,
    ) -> BoxFuture<'_, Result<(), Failure>>;
}

impl<O: Operation> AnyOperation for O {
    fn name(&self) -> (Family, &'static str) {
        (O::FAMILY, O::NAME)
    }

    fn own_properties(&self) -> Properties<'_> {
        self.properties()
    }

    fn duplicate(&self) -> Box<dyn AnyOperation> {
        Box::new(self.clone())
    }

    fn arguments(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("requests are always serializable")
    }

    fn raw_bytes(&mut self) -> Option<(usize, &mut Bytes)> {
        self.payload()
    }

    fn expected_replies(&self) -> FindDecoder {
        O::Reply::find_decoder
    }

    fn output_kind(&self) -> OutputKind {
        self.output()
    }

    fn print(&self, reply: Reply, out: &mut Output) -> Result<bool, Failure> {
        reply.take::<O::Reply>().map_or(Ok(true), |reply| out.print(reply))
    }

    fn accept(&mut self, preview: Reply) -> Option<String> {
        self.accept_preview(preview.take()?)
    }

    fn start(
        self: Box<Self>,
        context: Context<'_>,
        replies: ReplySender,
    ) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move { self.run(context, &Replies::new(replies)).await })
    }
}
