//! Turns the errors of a node's subsystems into failures, and marks those that a restart repairs.

use std::path::Path;

use quorate_control::failures::host_code;
use quorate_control::protocol::{Code, Failure};
use quorate_runtime_tokio::host::HostError;
use quorate_runtime_tokio::mirror::MirrorError;
use quorate_runtime_tokio::node::data_dir::awaits_rebuild;
use quorate_runtime_tokio::node::stores::StoresError;
use quorate_runtime_tokio::rollout::RolloutError;

use crate::cli::restart;

/// Makes the node start again after `failure`, if that rebuilds its damaged log.
pub(super) fn restart_if_it_repairs(data: &Path, failure: Failure) -> Failure {
    if awaits_rebuild(data) { restart::after(failure) } else { failure }
}

pub(super) fn host_failure(error: &HostError) -> Failure {
    Failure::new(host_code(error), error.to_string())
}

/// Like [`host_failure`], for a host whose log is restored from its spare at startup.
pub(super) fn spared_log_failure(error: &HostError) -> Failure {
    match error {
        HostError::Storage(cause) if cause.is_damage() => restart::after(host_failure(error)),
        _ => host_failure(error),
    }
}

/// Returns why the node stops after its scrubber has, which names a `file` unless it has panicked.
pub(super) fn scrubber_failure(data: &Path, file: Option<String>) -> Failure {
    let Some(file) = file else { return Failure::failed("the scrubber has panicked") };
    let message = format!("{} is damaged, and is repaired at startup", data.join(file).display());
    restart::after(Failure::storage(message))
}

pub(super) fn stores_failure(error: &StoresError) -> Failure {
    Failure::storage(error.to_string())
}

pub(super) fn mirror_failure(error: &MirrorError) -> Failure {
    let code = match error {
        MirrorError::Storage { .. } | MirrorError::Survey(_) => Code::Storage,
        MirrorError::Tls(_) => Code::Failed,
        MirrorError::Host(error) => host_code(error),
    };
    Failure::new(code, error.to_string())
}

pub(super) fn rollout_failure(error: &RolloutError) -> Failure {
    let code = match error {
        RolloutError::OtherNode { .. }
        | RolloutError::NotListed(_)
        | RolloutError::Relays(_)
        | RolloutError::Key(_) => Code::Usage,
        RolloutError::Tls(_) => Code::Failed,
        RolloutError::Damaged { .. } | RolloutError::Storage { .. } | RolloutError::Artifact(_) => {
            Code::Storage
        }
        RolloutError::Host(error) => host_code(error),
    };
    Failure::new(code, error.to_string())
}

pub(super) fn at(data: &Path, code: Code, error: &std::io::Error) -> Failure {
    Failure::new(code, format!("{}: {error}", data.display()))
}
