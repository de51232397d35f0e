//! The commands of an operation. A command's arguments are a clap [`Args`] struct, whose comments are its help.

use std::path::Path;

use clap::{ArgMatches, Args};
use futures_util::future::LocalBoxFuture;

use super::operation::Operation;
use super::request::Request;
use crate::client::output::Output;
use crate::protocol::Failure;

/// A command that does more than send its arguments as they are.
pub trait Command: Args + 'static {
    /// Runs in the user's process.
    fn run(self, client: &mut Client<'_>) -> impl Future<Output = Result<(), Failure>>;

    fn scope(&self) -> Scope {
        Scope::AnyNode
    }
}

/// On which machine a command can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// It needs no node.
    Anywhere,
    /// It runs a node on this machine, so only a flag that names a server is a mistake.
    ThisMachine,
    /// It uses files in the node's data directory.
    NodeFiles,
    /// It changes one node, so that must not be whichever answers.
    OneNode,
    /// Any node can execute it.
    AnyNode,
}

/// What `--store` means to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreOption {
    /// The command applies to the node or the whole mesh.
    Refused,
    /// It selects the store that executes the command.
    Selects,
    /// The command interprets it.
    Own,
}

/// Sends a request to the node of a data directory, after any confirmation, and prints the replies.
pub type Ask =
    for<'a> fn(&'a Path, Request, &'a mut Output) -> LocalBoxFuture<'a, Result<(), Failure>>;

/// A command's way to its node and to its user.
#[derive(Debug)]
pub struct Client<'a> {
    /// The directory in which a [session](crate::session) finds the node.
    pub data: &'a Path,
    pub out: &'a mut Output,
    ask: Ask,
}

impl<'a> Client<'a> {
    pub fn new(data: &'a Path, out: &'a mut Output, ask: Ask) -> Client<'a> {
        Client { data, out, ask }
    }

    /// Sends a request, after any confirmation, and prints the replies.
    pub fn ask(&mut self, request: impl Into<Request>) -> LocalBoxFuture<'_, Result<(), Failure>> {
        (self.ask)(self.data, request.into(), self.out)
    }
}

/// A command's place among the others, and how to parse and run it.
#[derive(Clone, Copy, Debug)]
pub struct CommandInfo {
    /// The words after `quorate`, such as `app renew`.
    pub path: &'static str,
    /// The lines that end its help. `#` starts a comment, and `\` continues a line.
    pub examples: &'static [&'static str],
    pub store: StoreOption,
    /// Adds its description and arguments to an empty command.
    pub define: fn(clap::Command) -> clap::Command,
    pub scope: fn(&ArgMatches) -> Scope,
    pub run: Run,
}

type Run = for<'a> fn(&ArgMatches, Client<'a>) -> LocalBoxFuture<'a, Result<(), Failure>>;

/// Declares a command whose arguments are the operation itself.
#[must_use]
pub const fn sends<O: Operation + Args>(
    path: &'static str,
    examples: &'static [&'static str],
) -> CommandInfo {
    CommandInfo {
        path,
        examples,
        store: StoreOption::Refused,
        define: O::augment_args,
        scope: |_| Scope::AnyNode,
        run: |matches, client| (client.ask)(client.data, parsed::<O>(matches).into(), client.out),
    }
}

/// Declares a [`Command`].
#[must_use]
pub const fn runs<C: Command>(
    path: &'static str,
    examples: &'static [&'static str],
) -> CommandInfo {
    CommandInfo {
        path,
        examples,
        store: StoreOption::Refused,
        define: C::augment_args,
        scope: |matches| parsed::<C>(matches).scope(),
        run: |matches, mut client| {
            let command = parsed::<C>(matches);
            Box::pin(async move { command.run(&mut client).await })
        },
    }
}

fn parsed<A: Args>(matches: &ArgMatches) -> A {
    A::from_arg_matches(matches).expect("the line was parsed with these arguments")
}

impl CommandInfo {
    #[must_use]
    pub const fn store(self, store: StoreOption) -> CommandInfo {
        CommandInfo { store, ..self }
    }
}
