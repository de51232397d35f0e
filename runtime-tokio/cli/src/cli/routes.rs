//! Checks that every command that talks to a node has an HTTP operation. A command stands for its
//! subcommands.

use clap::{Command, Subcommand};

use super::args;
use super::everyday::EverydayCommand;

/// The commands that start a node or a mount, or work on files, keys and backup locations without one.
const LOCAL: &str = "up, etcd, mirror serve, dev, demo, init, config, shell, sim, setup, server, context, console, completions, app init, mount, \
    backup list, backup verify, backup delete, store snapshot, rollout keys, rollout sign, \
    rollout rollback, rollout publish, rollout verify, proof verify, key protect, reg import";

/// No caller from the network may have the node write to any path or bucket, end its backups, or get the
/// owner's token or a stack's decrypted project.
const SOCKET_ONLY: [&str; 5] =
    ["backup enable", "backup disable", "mirror backup", "token owner", "env"];

fn without_route(parent: &Command, path: &str) -> Vec<String> {
    let check = |command: &Command| {
        let is_short_form = path.is_empty() && EverydayCommand::has_subcommand(command.get_name());
        let path = if is_short_form { "app " } else { path };
        let path = format!("{path}{}", command.get_name());
        let mut known = quorate_http::commands().chain(LOCAL.split(", ")).chain(SOCKET_ONLY);
        match known.any(|it| it == path) {
            true => Vec::new(),
            false if command.has_subcommands() => without_route(command, &format!("{path} ")),
            false => vec![path],
        }
    };
    parent.get_subcommands().flat_map(check).collect()
}

#[test]
fn every_command_has_a_route() {
    assert_eq!(without_route(&args::command(), ""), [""; 0]);
}
