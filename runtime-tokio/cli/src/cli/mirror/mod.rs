//! `quorate mirror` and `quorate gc`: host stores for other nodes, and have mirrors host this
//! node's store.

pub(super) mod args;
pub(super) mod print;

use std::fmt::Display;
use std::path::{Path, PathBuf};

use super::ask::ask;
use super::output::Output;
use super::up;
use args::{GcCommand, MirrorCommand, Until};
use quorate_control::protocol::mirror::MirrorAsk;
use quorate_control::protocol::{Code, Failure, Request};

pub(super) async fn run(
    data: &Path,
    command: MirrorCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    let request = match command {
        MirrorCommand::Serve(serve) => return up::run(data, serve.0, output).await,
        MirrorCommand::Status { owner, store } => MirrorAsk::Status { owner, store },
        MirrorCommand::Trust { node, quota, remove } => {
            MirrorAsk::Trust { node, quota_bytes: quota, trusted: !remove }
        }
        MirrorCommand::Token { node: None, .. } => MirrorAsk::Tokens,
        MirrorCommand::Token { node: Some(node), revoke: true, .. } => MirrorAsk::TakeBack { node },
        MirrorCommand::Token { node: Some(node), quota, expires, .. } => {
            let lifetime_ms = u64::try_from(expires.as_millis()).unwrap_or(u64::MAX);
            MirrorAsk::Token { node, quota_bytes: quota, lifetime_ms }
        }
        MirrorCommand::Use { mirror, priority, stores, all_stores } => {
            MirrorAsk::Use { mirror, priority, stores, all_stores }
        }
        MirrorCommand::Backup { folder } => MirrorAsk::Backup { folder: backup_folder(&folder)? },
        MirrorCommand::List => MirrorAsk::List,
        MirrorCommand::Renew { mirror } => MirrorAsk::Renew { mirror },
        MirrorCommand::Delete { store, at } => MirrorAsk::Delete { store, mirror: at },
        MirrorCommand::Audit { mirror } => MirrorAsk::Audit { mirror },
    };
    ask(data, Request::Mirror { ask: request }, output).await
}

/// The node has another working directory.
fn backup_folder(folder: &Path) -> Result<PathBuf, Failure> {
    let usage =
        |why: &dyn Display| Failure::new(Code::Usage, format!("`{}` {why}", folder.display()));
    quorate_backup::check_spelling(folder.as_os_str()).map_err(|why| usage(&why))?;
    let absolute =
        std::path::absolute(folder).map_err(|error| usage(&format!("is unusable: {error}")))?;
    absolute.to_str().map(PathBuf::from).ok_or_else(|| usage(&"is not UTF-8"))
}

/// Converts a `quorate gc` command into its control request.
pub(super) fn gc_request(command: GcCommand) -> Request {
    let request = match command {
        GcCommand::Plan(Until { low }) => MirrorAsk::Plan { low_bytes: low },
        GcCommand::Run(Until { low }) => MirrorAsk::Collect { low_bytes: low },
        GcCommand::History => MirrorAsk::History,
    };
    Request::Mirror { ask: request }
}
