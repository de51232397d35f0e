//! Points from a command for keys or nodes to the one for applications, if it was given an application's name.
//!
//! A key may have the name of an application, so the command always runs first, and keeps its exit code.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use quorate_control::declaration::Request;
use quorate_control::operations::keys::List;
use quorate_control::operations::registry;
use quorate_control::protocol::cluster::{KeyDoc, ReadDoc};
use quorate_control::protocol::{Blob, Code, Failure, ItemDoc};
use quorate_control::session::Session;
use quorate_core::apps::record::APPS;
use quorate_core::apps::values::Name;
use tokio::time::timeout;

use super::args::Command;
use super::output::note;

/// Timeout for reading the node's own copy of the registry.
const READ_TIMEOUT: Duration = Duration::from_millis(200);
/// The longest delay that the advice is worth, including a connection over SSH.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A command whose argument may be the name of an application.
pub(super) struct Suspect {
    name: Name,
    /// What the command is for.
    subject: &'static str,
    /// The subcommand of `app` that does the same for an application.
    counterpart: &'static str,
    /// Whether the argument is a prefix, for which the command succeeds even if no key has it.
    is_prefix: bool,
}

impl Suspect {
    pub(super) fn of(command: &Command) -> Option<Suspect> {
        let (word, subject, counterpart, is_prefix) = match command {
            Command::Get { key, .. } => (key.as_os_str(), "keys", "show", false),
            Command::Export { prefix } => (prefix.as_deref()?, "keys", "export", true),
            Command::Declared(invocation) => {
                let argument = |id| invocation.arguments.get_raw(id)?.next();
                match invocation.info.path {
                    "heads" => (argument("key")?, "keys", "status", false),
                    "history" => (argument("key")?, "keys", "history", false),
                    "delete" => (argument("key")?, "keys", "remove", false),
                    "list" => (argument("prefix")?, "keys", "status", true),
                    "remove" => (argument("node")?, "nodes", "remove", false),
                    _ => return None,
                }
            }
            _ => return None,
        };
        Some(Suspect { name: word.to_str()?.parse().ok()?, subject, counterpart, is_prefix })
    }

    /// Adds the advice to the result of the command, if that has found nothing.
    pub(super) async fn advise(
        self,
        data: &Path,
        mut result: Result<ExitCode, Failure>,
    ) -> Result<ExitCode, Failure> {
        let may_have_missed = match &result {
            Ok(_) => self.is_prefix,
            Err(failure) => failure.code == Code::NotFound,
        };
        if !may_have_missed
            || !matches!(timeout(LOOKUP_TIMEOUT, self.is_mistake(data)).await, Ok(Ok(true)))
        {
            return result;
        }

        let Suspect { name, subject, counterpart, .. } = self;
        let advice = format!(
            "`{name}` is an application, and this command is for {subject}: use `quorate app {counterpart} {name}`"
        );
        match &mut result {
            Ok(_) => note(&advice),
            Err(failure) => failure.message += &format!(". {advice}"),
        }
        result
    }

    async fn is_mistake(&self, data: &Path) -> Result<bool, Failure> {
        let mut session = Session::open(data, true).await?;
        // A local read needs no quorum, which the commands for keys do not need either.
        let key = Blob(format!("{APPS}{}", self.name).into_bytes());
        let get = Request::within(READ_TIMEOUT, registry::Get { key, read: ReadDoc::Local });
        let is_application = session.last::<KeyDoc>(get).await?.is_some();
        if !is_application || !self.is_prefix {
            return Ok(is_application);
        }

        let prefix = Blob::from(self.name.as_str().as_bytes());
        let first_key = List { prefix, limit: Some(1), ..List::default() };
        Ok(session.last::<ItemDoc>(first_key).await?.is_none())
    }
}
