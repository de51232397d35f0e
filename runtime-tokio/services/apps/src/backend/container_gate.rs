//! Changes the request that creates a container, so that it runs behind the commit gate and finds
//! its databases.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_core::apps::definition::Definition;
use serde_json::{Value as Json, json};

use super::wrapper::{self, SOCKET, WRAPPER};

/// The directory in the container that has the wrapper and the watchdog's socket.
const INSIDE: &str = "/.quorate";
/// The prefix of the environment variables with the databases' paths.
const DATABASE: &str = "QUORATE_DATABASE_";
/// The same for replicated directories.
const DIRECTORY: &str = "QUORATE_FILES_";

/// Adds the wrapper and the databases to `request`. `image` is the image's configuration.
pub(super) fn add(request: &mut Json, definition: &Definition, image: &Json) -> Result<(), String> {
    let (mut mounts, mut env) = (definition.mounts.clone(), Vec::new());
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
        env.push(format!("{name}={inside}"));
    }
    let words = |list: &Json| list.as_array().cloned().unwrap_or_default();
    let args = if definition.args.is_empty() { &image["Cmd"] } else { &request["Cmd"] };
    let command = [words(&image["Entrypoint"]), words(args)].concat();
    if command.is_empty() {
        return Err("the image has no command: set `args`".to_owned());
    }
    request["Entrypoint"] = json!(mount_wrapper(&mut mounts)?);
    (request["Cmd"], request["Env"]) = (json!(command), json!(env));
    request["HostConfig"]["Binds"] = json!(mounts);
    Ok(())
}

/// Returns a database's path in the container. Its directory is mounted at the same path, unless a
/// mount has it already. The WAL and its index must be shared with the node too.
fn mount_database(mounts: &mut Vec<String>, database: &Path) -> Result<PathBuf, String> {
    let inside = |mount: &String| {
        let (from, to) = mount.split_once(':').filter(|_| !mount.ends_with(":ro"))?;
        Some(Path::new(to).join(database.strip_prefix(from).ok()?))
    };
    if mounts.iter().any(|mount| mount.split(':').next().is_some_and(|it| database == it)) {
        let database = database.display();
        return Err(format!("`mounts` has the file {database}: mount its directory instead"));
    }
    if let Some(inside) = mounts.iter().find_map(inside) {
        return Ok(inside);
    }
    let directory = database.parent().unwrap_or(database).display();
    mounts.push(format!("{directory}:{directory}"));
    Ok(database.to_owned())
}

/// Mounts this binary, and returns the command that runs it as the wrapper. The image may have
/// another C library or none, so a dynamically linked binary brings the host's.
fn mount_wrapper(mounts: &mut Vec<String>) -> Result<Vec<String>, String> {
    let binary = wrapper::binary()?;
    mounts.push(format!("{binary}:{INSIDE}/quorate:ro"));
    let maps = fs::read_to_string("/proc/self/maps").map_err(|error| error.to_string())?;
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
    Ok(loader
        .into_iter()
        .flatten()
        .chain([format!("{INSIDE}/quorate"), WRAPPER.to_owned()])
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_found_through_a_writable_mount_or_gets_one() {
        let mut mounts = vec!["/srv:/backup:ro".to_owned(), "/srv/shop:/data".to_owned()];
        let mut inside = |path: &str| mount_database(&mut mounts, Path::new(path));
        assert_eq!(inside("/srv/shop/db/main.db"), Ok("/data/db/main.db".into()));
        assert_eq!(inside("/srv/shop2/a.db"), Ok("/srv/shop2/a.db".into()));
        assert_eq!(inside("/srv/shop2/b.db"), Ok("/srv/shop2/b.db".into()));
        assert!(inside("/srv/shop").unwrap_err().contains("mount its directory"));
        assert_eq!(mounts[2..], ["/srv/shop2:/srv/shop2"]);
    }
}
