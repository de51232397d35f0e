//! Puts the commands that [operations](quorate_control::operations) declare among those of [`super::args`].

use std::path::Path;

use clap::{ArgMatches, Command};
use quorate_control::declaration::{CommandInfo, Scope};
use quorate_control::operations;
use quorate_control::protocol::Failure;

use super::output::Output;
use super::request::client;

/// The descriptions of the groups that have only such commands.
const GROUPS: &[(&str, &str)] = &[
    ("cluster", "Create a consensus cluster and manage its members"),
    ("counter", "Update a counter (a CRDT: concurrent additions all count)"),
    ("dns", "Send visitors only to the servers that work"),
    ("event", "Publish and subscribe to events (pub/sub)"),
    ("gc", "Free space on a mirror (garbage collection)"),
    ("join-token", "Manage reusable tokens with which new nodes join unattended"),
    ("node", "Inspect, drain, cordon and label nodes"),
    ("notify", "Be told of failures in Slack, Discord, ntfy or by any webhook"),
    ("reg lease", "Manage leases; keys attached to a lease are deleted when it expires"),
    ("secret", "Set the passwords and keys that applications receive"),
    ("service", "Register and find services (service discovery)"),
    ("set", "Update a set (a CRDT: concurrent changes merge)"),
    ("token", "Manage access tokens for the HTTP API"),
    ("zone", "Replicate applications to a standby site (disaster recovery)"),
];

/// Adds all declared commands to the top-level command.
pub(super) fn add_to(mut root: Command) -> Command {
    for info in operations::commands() {
        let mut parent = &mut root;
        let mut start = 0;
        for (end, _) in info.path.match_indices(' ') {
            parent = group(parent, &info.path[start..end], &info.path[..end]);
            start = end + 1;
        }
        add(parent, (info.define)(Command::new(&info.path[start..])));
    }
    root
}

/// Returns the group `name` of `parent`, after creating it if necessary.
fn group<'a>(parent: &'a mut Command, name: &'static str, path: &str) -> &'a mut Command {
    if parent.find_subcommand(name).is_none() {
        let described = GROUPS.iter().find(|(group, _)| *group == path);
        let (_, about) = described.unwrap_or_else(|| panic!("`{path}` needs a description"));
        let group = Command::new(name).about(about);
        add(parent, group.subcommand_required(true).arg_required_else_help(true));
    }
    parent.find_subcommand_mut(name).expect("the group was just added")
}

fn add(parent: &mut Command, child: Command) {
    *parent = std::mem::take(parent).subcommand(child);
}

/// A declared command with its arguments.
#[derive(Clone, Debug)]
pub(super) struct Invocation {
    pub(super) info: &'static CommandInfo,
    pub(super) arguments: ArgMatches,
}

impl Invocation {
    /// Returns the declared command that a line names, if it does.
    pub(super) fn find(mut matches: &ArgMatches) -> Option<Invocation> {
        let mut words = Vec::new();
        while let Some((word, below)) = matches.subcommand() {
            words.push(word);
            matches = below;
        }

        let path = words.join(" ");
        let info = operations::commands().find(|info| info.path == path)?;
        Some(Invocation { info, arguments: matches.clone() })
    }

    pub(super) fn scope(&self) -> Scope {
        (self.info.scope)(&self.arguments)
    }

    pub(super) async fn run(&self, data: &Path, out: &mut Output) -> Result<(), Failure> {
        (self.info.run)(&self.arguments, client(data, out)).await
    }
}
