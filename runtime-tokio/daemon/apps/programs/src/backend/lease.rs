//! The file without which a container that is kept cannot run.
//!
//! A container's variables and mounts are fixed at its creation, but a few belong to one run, such as its
//! fencing token. Its [wrapper](super::wrapper) reads those from this file, and executes the command only
//! while the proxy holds the file's lock. This prevents any other start of the container, even after a power cut.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use quorate_core::apps::definition::Definition;
use quorate_platform::fs;
use serde_json::{Value as Json, json};

use super::Variables;
use super::container_gate::INSIDE;
use super::wrapper::{LEASE, SECRET, SOCKET};

/// The file, and the link to the commit gate's socket, in the application's directory.
const FILE: &str = "lease";
const GATE_LINK: &str = "gate";
/// The variables whose values differ from run to run.
const OF_RUN: [&str; 4] = ["QUORATE_TOKEN", "QUORATE_ACCESS_TOKEN", "QUORATE_URL", SECRET];

/// Returns the variables that a container gets from the file.
pub(super) fn variables(definition: &Definition) -> Variables {
    let all = definition.env.iter().filter(|(name, _)| OF_RUN.contains(&name.as_str()));
    all.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Lets the container run, until the result is dropped or the file is [revoked](revoke).
pub(super) fn grant(definition: &Definition, folder: &Path) -> io::Result<File> {
    revoke(folder);
    if let Some(socket) = definition.env.get(SOCKET) {
        symlink(socket, folder.join(GATE_LINK))?;
    }
    let mut file = fs::create_new(folder.join(FILE))?;
    file.write_all(&serde_json::to_vec(&variables(definition))?)?;
    // A container may run as any user, and the application's directory is private.
    file.set_permissions(Permissions::from_mode(0o444))?;
    file.try_lock()?;
    Ok(file)
}

pub(super) fn revoke(folder: &Path) {
    // A file that stays is no longer locked.
    [FILE, GATE_LINK].into_iter().for_each(|name| _ = std::fs::remove_file(folder.join(name)));
}

/// Changes the request for a wrapped container, so that it is the same for each run.
pub(super) fn add(request: &mut Json, folder: &Path) {
    let text = |it: &Json| it.as_str().unwrap_or_default().to_owned();
    let strings = |list: &Json| list.as_array().into_iter().flatten().map(text).collect::<Vec<_>>();

    let mut env = strings(&request["Env"]);
    env.retain(|it| it.split_once('=').is_none_or(|(name, _)| !OF_RUN.contains(&name)));
    env.push(format!("{LEASE}={INSIDE}/{FILE}"));
    request["Env"] = json!(env);

    // Unlike `Binds`, these fail if the engine does not see the source, and are never created.
    let mount = |source: PathBuf, target: &str, is_read_only: bool| json!({ "Type": "bind", "Source": source, "Target": target, "ReadOnly": is_read_only });
    let mut own = vec![mount(folder.join(FILE), &format!("{INSIDE}/{FILE}"), true)];
    let mut binds = strings(&request["HostConfig"]["Binds"]);
    binds.retain(|bind| {
        let mut parts = bind.split(':');
        let source = parts.next().unwrap_or_default();
        let target = parts.next().unwrap_or_default();
        let Ok(name) = Path::new(target).strip_prefix(INSIDE) else { return true };
        let is_gate = name == GATE_LINK;
        own.push(mount(
            if is_gate { folder.join(GATE_LINK) } else { source.into() },
            target,
            !is_gate,
        ));
        false
    });
    request["HostConfig"]["Binds"] = json!(binds);
    request["HostConfig"]["Mounts"] = json!(own);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::wrapper::read_lease as read;

    fn definition(token: &str) -> Definition {
        let env = json!({ "QUORATE_TOKEN": token, "COLOUR": "red" });
        serde_json::from_value(json!({ "name": "cache", "image": "cache:1", "env": env })).unwrap()
    }

    #[test]
    fn the_variables_can_be_read_only_while_the_lease_is_granted() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        assert_eq!(read(&path).unwrap(), None);
        let lease = grant(&definition("7"), folder.path()).unwrap();
        assert_eq!(read(&path).unwrap(), Some([("QUORATE_TOKEN".into(), "7".into())].into()));
        // Another test's child process may have a copy of the descriptor for a moment.
        lease.unlock().unwrap();
        assert_eq!(read(&path).unwrap(), None);
    }

    #[test]
    fn two_runs_have_the_same_request() {
        let request = |run: u32| {
            let binds = ["/srv:/data".to_owned(), format!("/run/{run}:{INSIDE}/gate")];
            let env = [
                "COLOUR=red".to_owned(),
                format!("QUORATE_TOKEN={run}"),
                format!("{SECRET}={run}"),
            ];
            let mut request = json!({ "Env": env, "HostConfig": { "Binds": binds } });
            add(&mut request, "/apps/cache".as_ref());
            request
        };
        assert_eq!(request(1), request(2));
        assert_eq!(request(1)["HostConfig"]["Binds"], json!(["/srv:/data"]));
    }
}
