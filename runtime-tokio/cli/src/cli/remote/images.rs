//! Brings an image that only this machine has to a server, from which the other nodes copy it.
//!
//! It runs the engines' own clients, which know about Docker Desktop, contexts and rootless Podman.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_control::protocol::Failure;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::image::{is_pin_of, is_pinned, pinned_id};
use quorate_platform::sys;
use serde_json::Value as Json;

use super::delta::{self, HAS_IT, scratch_file};
use super::link::Link;

const ENGINES: [&str; 2] = ["docker", "podman"];
/// A node prefers Docker too.
const DOCKER_SOCKET: &str = "/var/run/docker.sock";
const PODMAN_SOCKET: &str = "/run/podman/podman.sock";

/// The images that a deploy has built.
#[derive(Default)]
pub(in crate::cli) struct Built {
    pub(in crate::cli) names: Vec<String>,
    /// Whether the server's engine has built them, so that this machine's can only have older ones.
    pub(in crate::cli) is_on_server: bool,
}

/// Returns the client and the socket of the engine that a node on this machine uses.
pub(super) fn engine_of_node() -> (&'static str, &'static str) {
    if Path::new(DOCKER_SOCKET).exists() {
        (ENGINES[0], DOCKER_SOCKET)
    } else {
        (ENGINES[1], PODMAN_SOCKET)
    }
}

/// Returns what `engine` knows of an image, if it is installed and has that.
fn inspect(engine: &str, image: &str) -> Option<Json> {
    let printed = Command::new(engine).args(["image", "inspect", "--", image]).output().ok()?;
    let all: Vec<Json> = serde_json::from_slice(&printed.stdout).ok()?;
    all.into_iter().next()
}

fn id_of(image: &Json) -> &str {
    image["Id"].as_str().unwrap_or_default().trim_start_matches("sha256:")
}

/// Sends the images of `next` that were `built` here, or that no registry has. `earlier` is the version
/// that it replaces.
pub(in crate::cli) fn send(
    link: &Link,
    next: &Definition,
    earlier: Option<&Definition>,
    built: &Built,
) -> Result<(), Failure> {
    let names: std::collections::BTreeSet<&String> =
        next.images().filter(|it| !is_pinned(it)).collect();
    for name in names {
        let is_built = built.names.contains(name);
        if is_built && built.is_on_server {
            continue;
        }
        let found = ENGINES.iter().find_map(|engine| Some((*engine, inspect(engine, name)?)));
        let Some((engine, image)) = found else { continue };
        let digests =
            image["RepoDigests"].as_array().into_iter().flatten().filter_map(Json::as_str);
        // With containerd's store every image has a digest, but one that was built here has no other source.
        let is_pulled = digests.filter(|it| !it.starts_with("localhost/")).count() > 0
            && image["Identity"].get("Build").is_none();
        if is_pulled && !is_built {
            continue;
        }
        let platform = format!("linux/{}", image["Architecture"].as_str().unwrap_or_default());
        if platform != link.platform() {
            let wanted = link.platform();
            return Err(Failure::refused(format!(
                "`{name}` was built for {platform}, and the servers are {wanted}: build it with `--platform {wanted}`"
            )));
        }
        let running =
            earlier.into_iter().flat_map(Definition::images).find(|it| is_pin_of(it, name));
        let base = running.and_then(|it| pinned_id(it)).unwrap_or(name);
        let mut channel = link.helper(&["image", name, id_of(&image), base])?;
        if channel.line()? == HAS_IT {
            continue;
        }
        let cannot = |error| Failure::failed(format!("cannot run `{engine} save`: {error}"));
        let mut save = Command::new(engine);
        let mut save =
            save.args(["save", "--", name]).stdout(Stdio::piped()).spawn().map_err(cannot)?;
        let sent =
            delta::upload(&mut channel, name, &mut save.stdout.take().expect("it is a pipe"));
        // A failed `save` prints its own error, and the server rejects the truncated archive.
        save.wait().map_err(cannot)?;
        sent?;
    }
    Ok(())
}

/// The server's part. `base` is the image from which it takes the unchanged parts.
pub(super) fn receive(name: &str, id: &str, base: &str, out: &mut File) -> Result<(), Failure> {
    let (engine, _) = engine_of_node();
    let receive = |out: &mut File| {
        if inspect(engine, id).is_some() {
            return run(engine, &["tag", id, name], Stdio::null()).and(writeln!(out, "{HAS_IT}"));
        }
        writeln!(out)?;
        let earlier = scratch_file()?;
        // Without it, everything is sent.
        let mut save = Command::new(engine);
        save.args(["save", "--", base])
            .stdout(earlier.try_clone()?)
            .stderr(Stdio::null())
            .status()?;
        let archive = scratch_file()?;
        delta::receive(&earlier, &archive, &mut sys::stdin(), out)?;
        drop(earlier);
        run(engine, &["load", "--quiet"], archive.into())
    };
    receive(out)
        .map_err(|error| Failure::failed(format!("`{engine}` has not got the image: {error}")))
}

fn run(engine: &str, arguments: &[&str], input: Stdio) -> io::Result<()> {
    let printed = Command::new(engine).args(arguments).stdin(input).output()?;
    let why = || io::Error::other(String::from_utf8_lossy(&printed.stderr).trim().to_owned());
    printed.status.success().then_some(()).ok_or_else(why)
}
