//! Decides on which machine a command runs: on this one, or on a server of a [context](super::remote).

use quorate_control::declaration::Scope;
use quorate_control::protocol::Failure;

use super::app::volume::VolumeCommand;
use super::app_commands::AppCommand;
use super::args::Command;
use super::backup::BackupCommand;
use super::global::Global;
use super::key::KeyCommand;
use super::mirror::MirrorCommand;
use super::proof::ProofCommand;
use super::remote::{contexts, link};
use super::rollout::RolloutCommand;
use super::store::StoreCommand;

fn scope_of(command: &Command) -> Scope {
    match command {
        Command::Declared(invocation) => invocation.scope(),
        Command::Completions { .. }
        | Command::Sim { .. }
        | Command::Context(_)
        | Command::Setup(_)
        | Command::Server(_)
        | Command::Id { node: Some(_), .. }
        | Command::App(AppCommand::Init(_))
        | Command::Backup(
            BackupCommand::List(_) | BackupCommand::Verify { .. } | BackupCommand::Delete { .. },
        )
        | Command::Proof(ProofCommand::Verify(_))
        | Command::Rollout(RolloutCommand::Keys(_) | RolloutCommand::Verify(_)) => Scope::Anywhere,
        Command::Up(_)
        | Command::Etcd { .. }
        | Command::Dev(_)
        | Command::Demo
        | Command::Mirror(MirrorCommand::Serve(_)) => Scope::ThisMachine,
        Command::Init(_)
        | Command::Config { .. }
        | Command::Key(KeyCommand::Protect { .. })
        | Command::Rollout(
            RolloutCommand::Sign(_)
            | RolloutCommand::Rollback(_)
            | RolloutCommand::Publish { .. }
            | RolloutCommand::Maintainers(_),
        ) => Scope::NodeFiles,
        Command::Id { .. }
        | Command::Store(StoreCommand::Snapshot(super::snapshot::SnapshotCommand::Load {
            ..
        }))
        | Command::App(AppCommand::Volume(VolumeCommand::Import { from: None, .. })) => {
            Scope::OneNode
        }
        Command::Deploy(deploy) if deploy.takes_over() => Scope::OneNode,
        _ => Scope::AnyNode,
    }
}

/// If the command is for a server, connects to that, and makes the link's directory its data directory.
pub(super) fn resolve(global: &mut Global, command: &Command) -> Result<(), Failure> {
    let scope = scope_of(command);
    let has_flag = global.context.is_some() || global.server.is_some();
    if has_flag && global.in_shell {
        return Err(Failure::usage(
            "a shell stays with one cluster: pass that option to `quorate shell`",
        ));
    }
    let is_from_variable = global.data == std::env::var_os("QUORATE_DATA").map(Into::into);
    if has_flag && global.data.is_some() && !is_from_variable {
        return Err(Failure::usage(
            "`--data` is for a node on this machine: omit it, or `--context` and `--server`",
        ));
    }
    let target = match scope {
        Scope::ThisMachine if has_flag => {
            return Err(Failure::usage(
                "this runs a node on this machine; `quorate setup` starts one on a server",
            ));
        }
        Scope::Anywhere | Scope::ThisMachine => return Ok(()),
        // A simulation must not depend on the machine that runs it.
        _ if cfg!(madsim) || global.data.is_some() && !has_flag => None,
        _ => contexts::select(global.context.as_ref(), global.server.as_ref())?,
    };
    // Only `setup` records the nodes of a context's servers.
    if target.iter().flat_map(|it| &it.context.servers).any(|it| it.node.is_some()) {
        super::wording::use_servers();
    }
    let has_one_server = target.as_ref().map(|it| it.context.servers.len() == 1);
    match (scope, has_one_server.or(link::current().map(link::Link::has_one_server))) {
        (Scope::NodeFiles, Some(_)) => Err(Failure::refused(
            "this command uses the files of a node: run it on the server, or name a directory here with `--data`",
        )),
        (Scope::OneNode, Some(false)) => {
            Err(Failure::usage("this command is for one node: name its machine with `--server`"))
        }
        _ => {
            let directory = target.map(|it| link::open(it, global.json)).transpose()?;
            global.data = directory.or(global.data.take());
            Ok(())
        }
    }
}
