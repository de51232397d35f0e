//! Changes the request that creates a container, so that it runs behind the commit gate and finds
//! its databases.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use quorate_core::apps::definition::Definition;
use quorate_core::apps::program::backend::Mount;
use serde_json::{Value as Json, json};

use super::Variables;
use super::errors::ContainerError;
use super::wrapper::{self, SOCKET, WRAPPER};

/// The directory in the container that has the wrapper and the watchdog's socket.
pub(super) const INSIDE: &str = "/.quorate";
/// The prefix of the environment variables with the databases' paths.
const DATABASE: &str = "QUORATE_DATABASE_";
/// The same for replicated directories.
const DIRECTORY: &str = "QUORATE_FILES_";

/// Adds the wrapper and the databases to `request`. `image` is the image's configuration.
pub(super) fn add(
    request: &mut Json,
    definition: &Definition,
    image: &Json,
) -> Result<(), ContainerError> {
    let (mut mounts, env) = share_data(definition)?;
    let command = command(definition, image);
    if command.is_empty() {
        return Err(ContainerError::NoCommand);
    }
    let mut entrypoint = mount_binary(&mut mounts)?;
    entrypoint.push(WRAPPER.to_owned());
    request["Entrypoint"] = json!(entrypoint);
    request["Cmd"] = json!(command);
    request["Env"] = env.iter().map(|(name, value)| format!("{name}={value}")).collect();
    request["HostConfig"]["Binds"] = json!(mounts);
    Ok(())
}

/// Returns the mounts with which a container reaches the program's data and the gate, and its
/// environment with the paths inside.
pub(super) fn share_data(
    definition: &Definition,
) -> Result<(Vec<String>, Variables), ContainerError> {
    let mut mounts: Vec<String> =
        definition.mounts.iter().map(|mount| resolve_volume(mount, definition)).collect();
    let mut env = BTreeMap::new();
    for (name, value) in definition.env.iter().filter(|(name, _)| *name != "QUORATE_DATA") {
        let inside = if name == SOCKET {
            mounts.push(format!("{value}:{INSIDE}/gate"));
            format!("{INSIDE}/gate")
        } else if name.starts_with(DATABASE) {
            mount_database(&mut mounts, Path::new(value))?.display().to_string()
        } else if name.starts_with(DIRECTORY) {
            let inside = mount_database(&mut mounts, &Path::new(value).join("any"))?;
            inside.parent().unwrap_or(&inside).display().to_string()
        } else {
            value.clone()
        };
        env.insert(name.clone(), inside);
    }
    Ok((mounts, env))
}

/// Returns what the engine would run. An `entrypoint` also discards the image's arguments.
fn command(definition: &Definition, image: &Json) -> Vec<Json> {
    let args = json!(definition.args);
    let (entrypoint, args) = match &definition.entrypoint {
        Some(entrypoint) => (&json!(entrypoint), &args),
        None if definition.args.is_empty() => (&image["Entrypoint"], &image["Cmd"]),
        None => (&image["Entrypoint"], &args),
    };
    [entrypoint, args].into_iter().filter_map(Json::as_array).flatten().cloned().collect()
}

/// Replaces a volume that is an entry of `files` with that replicated directory.
fn resolve_volume(text: &str, definition: &Definition) -> String {
    let resolve = |mount: Mount<'_>| {
        let index = definition.files.iter().position(|entry| entry == mount.source)?;
        let directory = definition.env.get(&format!("{DIRECTORY}{}", index + 1))?;
        // Engines accept `nocopy` only for their own volumes.
        let options: Vec<&str> = mount.options.split(',').filter(|it| *it != "nocopy").collect();
        let resolved = format!("{directory}:{}:{}", mount.target, options.join(","));
        Some(resolved.trim_end_matches(':').to_owned())
    };
    Mount::read(text).filter(Mount::is_volume).and_then(resolve).unwrap_or_else(|| text.to_owned())
}

/// Returns a database's path in the container. Its directory is mounted at the same path, unless a
/// mount has it already. The WAL and its index must be shared with the node too.
fn mount_database(mounts: &mut Vec<String>, database: &Path) -> Result<PathBuf, ContainerError> {
    let inside = |mount: &String| {
        let mount = Mount::read(mount).filter(|mount| !mount.is_read_only())?;
        Some(Path::new(mount.target).join(database.strip_prefix(mount.source).ok()?))
    };
    if mounts.iter().any(|mount| mount.split(':').next().is_some_and(|it| database == it)) {
        return Err(ContainerError::DatabaseMounted(database.to_owned()));
    }
    if let Some(inside) = mounts.iter().find_map(inside) {
        return Ok(inside);
    }
    let directory = database.parent().unwrap_or(database).display();
    mounts.push(format!("{directory}:{directory}"));
    Ok(database.to_owned())
}

/// Mounts this binary, and returns the command that runs it. The image may have
/// another C library or none, so a dynamically linked binary brings the host's.
pub(super) fn mount_binary(mounts: &mut Vec<String>) -> Result<Vec<String>, ContainerError> {
    let binary = wrapper::binary()?;
    mounts.push(format!("{binary}:{INSIDE}/quorate:ro"));
    let maps = fs::read_to_string("/proc/self/maps").map_err(ContainerError::Libraries)?;
    let files = maps.lines().filter_map(|line| Some(&line[line.find('/')?..]));
    let files = files.map(|file| file.trim_end_matches(" (deleted)"));
    let (mut directories, mut loader) = (Vec::new(), None);
    for (directory, name) in files.filter_map(|file| file.rsplit_once('/')) {
        if !name.contains(".so") {
            continue;
        }
        let inside = format!("{INSIDE}/lib{}", directory.replace('/', "-"));
        if name.starts_with("ld-") {
            loader = Some(format!("{inside}/{name}"));
        }
        if !directories.contains(&inside) {
            mounts.push(format!("{directory}:{inside}:ro"));
            directories.push(inside);
        }
    }
    let loader = loader.map(|loader| [loader, "--library-path".to_owned(), directories.join(":")]);
    Ok(loader.into_iter().flatten().chain([format!("{INSIDE}/quorate")]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(mut settings: Json) -> Definition {
        settings["name"] = json!("shop");
        settings["image"] = json!("shop:7");
        serde_json::from_value(settings).unwrap()
    }

    #[test]
    fn an_entrypoint_replaces_the_whole_command_of_the_image() {
        let image = json!({ "Entrypoint": ["init"], "Cmd": ["serve"] });
        for (settings, expected) in [
            (json!({}), json!(["init", "serve"])),
            (json!({ "args": ["a"] }), json!(["init", "a"])),
            (json!({ "entrypoint": ["e"] }), json!(["e"])),
            (json!({ "entrypoint": ["e"], "args": ["a"] }), json!(["e", "a"])),
            (json!({ "entrypoint": [], "args": ["a"] }), json!(["a"])),
        ] {
            assert_eq!(json!(command(&definition(settings), &image)), expected);
        }
    }

    #[test]
    fn only_a_volume_in_files_becomes_a_replicated_directory() {
        let env = json!({ "QUORATE_FILES_1": "/srv", "QUORATE_FILES_2": "/node/data" });
        let shop = definition(json!({ "files": ["/srv", "data"], "env": env }));
        assert_eq!(resolve_volume("data:/data", &shop), "/node/data:/data");
        assert_eq!(resolve_volume("data:/data:nocopy,z", &shop), "/node/data:/data:z");
        assert_eq!(resolve_volume("cache:/cache:nocopy", &shop), "cache:/cache:nocopy");
    }

    #[test]
    fn a_database_is_found_through_a_writable_mount_or_gets_one() {
        let mut mounts = vec!["/srv:/backup:ro,z".to_owned(), "/srv/shop:/data:z".to_owned()];
        let mut inside =
            |path: &str| mount_database(&mut mounts, Path::new(path)).map_err(|it| it.to_string());
        assert_eq!(inside("/srv/shop/db/main.db"), Ok("/data/db/main.db".into()));
        assert_eq!(inside("/srv/shop2/a.db"), Ok("/srv/shop2/a.db".into()));
        assert_eq!(inside("/srv/shop2/b.db"), Ok("/srv/shop2/b.db".into()));
        assert!(inside("/srv/shop").unwrap_err().contains("mount its directory"));
        assert_eq!(mounts[2..], ["/srv/shop2:/srv/shop2"]);
    }
}
