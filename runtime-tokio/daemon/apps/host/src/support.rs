//! Which applications this node's platform and version can run.

use quorate_core::apps::data::commit_gate;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::confinement;
use quorate_core::apps::definition::volumes;
use quorate_core::apps::program::backend::Backend;
use quorate_core::apps::program::own_user;
use quorate_core::apps::record::{FEATURES, encode, features_key};
use quorate_core::apps::{deploy, stack};
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::presence::EphemeralKeys;

/// Advertises this version's features for as long as the node is up.
pub(crate) fn advertise_features(me: NodeId, keys: &EphemeralKeys) {
    let mut features = Vec::from(FEATURES.map(str::to_owned));
    features.extend([stack::plan::FEATURE, volumes::FILE_REPLIES].map(str::to_owned));
    features.push(quorate_core::apps::program::artifact::ENCRYPTION.to_owned());
    features.push(quorate_core::apps::definition::release::undo::FEATURE.to_owned());
    features.push(quorate_core::apps::definition::sealed_env::FEATURE.to_owned());
    features.extend([confinement::FEATURE, own_user::FEATURE].map(str::to_owned));
    features.extend(quorate_programs::own_user::is_offered().then(|| own_user::CREATES.to_owned()));
    // A simulation must not depend on the machine that runs it.
    if !cfg!(madsim) {
        let unsupported = quorate_volume_host::check_support().err();
        features.extend(unsupported.map(|why| format!("{}{why}", volumes::UNSUPPORTED)));
        let denied = quorate_programs::guard::check_commit_gate().err();
        features.extend(denied.map(|why| format!("{}{why}", commit_gate::UNSUPPORTED)));
        features.push(format!("{}{}", deploy::MACHINE, machine_id()));
    }
    keys.set(features_key(me), Some(encode(&features)));
}

/// Returns what the nodes have in common that share their ports: the kernel and the network namespace.
/// Without `/proc` it is the host name.
fn machine_id() -> String {
    let kernel = std::fs::read("/proc/sys/kernel/random/boot_id").ok();
    let namespace = std::fs::read_link("/proc/self/ns/net").ok();
    let name = kernel.is_none().then(nix::unistd::gethostname).and_then(Result::ok);
    let hash = blake3::hash(format!("{kernel:?} {namespace:?} {name:?}").as_bytes());
    hash.to_hex()[..16].to_owned()
}

/// Checks that this node's platform has everything that an application needs.
///
/// # Errors
///
/// Fails with a sentence for the user if the application needs Linux.
pub fn check_platform(definition: &Definition) -> Result<(), String> {
    let feature = match definition.backend() {
        _ if !quorate_platform::is_portable() => return Ok(()),
        _ if definition.stack.is_some() => "a Compose project",
        _ if !definition.files.is_empty() => "`files`",
        _ if !definition.volume.is_empty() => "a `volume`",
        _ if definition.backend.is_some() => "a custom `backend`",
        _ if !definition.database.is_empty() => "a replicated database",
        _ if !definition.address.is_empty() => "a virtual IP",
        _ if !definition.job.is_empty() => "`job`",
        _ if !definition.release.is_empty() => "`release`",
        _ if definition.user.as_deref().is_some_and(|it| own_user::id_of(it).is_none()) => "`user`",
        _ if definition.hostname.is_some() => "`hostname`",
        _ if !definition.limits.is_empty() => "`limits`",
        Backend::Unit(_) => "a systemd unit",
        Backend::Container(_) => "a container",
        Backend::Process(_) => return Ok(()),
    };
    Err(format!(
        "{feature} needs Linux, and this node runs only plain processes: apply the application \
         on a Linux node, and use `place` to keep it on such nodes"
    ))
}
