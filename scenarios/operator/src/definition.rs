//! The definitions of `shop`.

use crate::plan::{Definition, Features, HOSTS, Host, REMOTE};
use crate::world::World;
use crate::{confinement, ingress, services, snapshots};

/// The schema version whose migration fails after it has deleted every order.
pub const BROKEN: i64 = 3;
/// The path of the database, and its mistyped form.
pub const PATH: &str = "main.db";
pub const WRONG_PATH: &str = "mian.db";

/// Writes a definition for the zone of `host`, and returns the file's name.
pub fn write_definition(world: &World, host: Host, version: Definition) -> String {
    let update = if version == Definition::WrongOnTrial { "update = {}\n" } else { "" };
    let program =
        if version == Definition::WrongProgram || !update.is_empty() { "shpo" } else { "shop" };
    let path = if version == Definition::WrongPath { WRONG_PATH } else { PATH };
    let copies = if host == REMOTE { 1 } else { 2 };
    let name = format!("shop-{}-{version:?}.toml", &HOSTS[host][..1]).to_lowercase();
    let Features { uploads, confined, sharing, snapshots, deploys, ingress, .. } = world.features;
    let features = [
        (uploads, "files = [\"uploads\"]\n"),
        (deploys, &deploy_settings(world, version)),
        (ingress, &ingress::settings()),
        (confined, confinement::SETTINGS),
        (snapshots, &snapshots::settings(host)),
        (sharing, &services::settings(host)),
    ];
    let features: String = features.iter().filter(|(is_on, _)| *is_on).map(|(_, it)| *it).collect();
    let definition = format!(
        "name = \"shop\"\nrun = [\"{program}\"]\nenv.CHANGED = \"{}\"\n\
         database.main = {{ path = \"{path}\", copies = {copies} }}\n{update}{features}",
        version == Definition::Changed
    );
    std::fs::write(&name, definition).expect("the run's directory is writable");
    name
}

/// Zones cannot share an artifact, and a confined program's user cannot enter the data directory.
pub fn has_artifact(world: &World) -> bool {
    world.features.deploys && !world.has_remote() && !world.features.confined
}

fn deploy_settings(world: &World, version: Definition) -> String {
    let schema = match version {
        Definition::Changed => 2,
        Definition::BrokenRelease => BROKEN,
        _ => 1,
    };
    let release = match has_artifact(world) {
        false => format!("release = [\"migrate\", \"{schema}\"]"),
        true => format!("artifact = \"build{schema}\"\nrelease = [\"./migrate\"]"),
    };
    format!(
        "{release}\nenv.SCHEMA = \"{schema}\"\nsecrets = [\"PASSWORD\"]\n\
         job.report = {{ schedule = \"* * * * *\", run = [\"report\", \"${{QUORATE_DATABASE_MAIN}}\"] }}\n"
    )
}
