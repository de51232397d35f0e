//! Brings an image that only this machine has to a server, from which the other nodes copy it.
//!
//! It runs the engines' own clients, which know about Docker Desktop, contexts and rootless Podman.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_control::protocol::Failure;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::image::{is_pin_of, is_pinned, pin_to_id, pinned_id};
use quorate_platform::sys;
use serde_json::Value as Json;

use super::delta::{self, HAS_IT, scratch_file};
use super::link::{self, Link};

const ENGINES: [&str; 2] = ["docker", "podman"];
/// A node prefers Docker too.
const DOCKER_SOCKET: &str = "/var/run/docker.sock";
const PODMAN_SOCKET: &str = "/run/podman/podman.sock";

/// The images that a deploy has built.
#[derive(Default)]
pub(in crate::cli) struct Built {
    /// The tag that only this deploy uses, by the image's name.
    pub(in crate::cli) tags: BTreeMap<String, String>,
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

fn find(image: &str) -> Option<(&'static str, Json)> {
    ENGINES.iter().find_map(|engine| Some((*engine, inspect(engine, image)?)))
}

/// Returns the ports that an image on this machine exposes, as in `80/tcp 53/udp`.
pub(super) fn ports_here(image: &str) -> Option<String> {
    let (_, image) = find(image)?;
    let ports = image["Config"]["ExposedPorts"].as_object().into_iter().flatten();
    Some(ports.map(|(port, _)| port.as_str()).collect::<Vec<_>>().join(" "))
}

impl Built {
    /// Returns the TCP ports that the image `name` exposes, itself or through its base image.
    pub(in crate::cli) fn exposed_ports(&self, name: &str) -> Result<Vec<u16>, Failure> {
        let image = self.tags.get(name).map_or(name, String::as_str);
        let ports = match (ports_here(image), link::current()) {
            (None, Some(link)) => link.helper(&["ports", image])?.finish()?,
            (here, _) => here.unwrap_or_default(),
        };
        Ok(ports
            .split_whitespace()
            .filter_map(|it| it.strip_suffix("/tcp")?.parse().ok())
            .collect())
    }
}

impl Drop for Built {
    fn drop(&mut self) {
        for (name, tag) in self.tags.iter().filter(|_| !self.is_on_server) {
            // A tag that is left over only keeps an image from being pruned.
            find(tag).inspect(|(engine, _)| drop(rename(engine, tag, name)));
        }
    }
}

/// Replaces an image's tag. Removing its last one would delete it, and another build may have taken `name`.
fn rename(engine: &str, tag: &str, name: &str) -> io::Result<()> {
    run(engine, &["tag", "--", tag, name], Stdio::null())?;
    run(engine, &["rmi", "--", tag], Stdio::null())
}

/// Gives the server the images of `next` that were `built` here, or that no registry has. Those that were built
/// are pinned to their IDs, since their names may have moved on. `earlier` is the version that `next` replaces.
pub(in crate::cli) fn provide(
    next: &mut Definition,
    earlier: Option<&Definition>,
    built: &Built,
) -> Result<(), Failure> {
    let names: BTreeSet<String> = next.images().filter(|it| !is_pinned(it)).cloned().collect();
    for name in &names {
        let tag = built.tags.get(name);
        let running =
            earlier.into_iter().flat_map(Definition::images).find(|it| is_pin_of(it, name));
        let base = running.and_then(|it| pinned_id(it)).unwrap_or(name);
        let id = match (link::current(), tag) {
            (Some(link), Some(tag)) if built.is_on_server => {
                Some(send(link, name, tag, base, None)?)
            }
            (Some(link), _) => match find(tag.unwrap_or(name)) {
                Some(found) if tag.is_some() || !is_pulled(&found.1) => {
                    Some(send(link, name, tag.unwrap_or(name), base, Some(found))?)
                }
                _ => None,
            },
            (None, _) => tag.and_then(|it| find(it)).map(|(_, image)| id_of(&image).to_owned()),
        };
        let Some(id) = id.filter(|_| tag.is_some()) else { continue };
        let services = next.stack.iter_mut().flat_map(|it| it.services.values_mut());
        services.filter(|it| it.image == *name).for_each(|it| it.image = pin_to_id(name, &id));
    }
    Ok(())
}

/// With containerd's store every image has a digest, but one that was built here has no other source.
fn is_pulled(image: &Json) -> bool {
    let mut digests =
        image["RepoDigests"].as_array().into_iter().flatten().filter_map(Json::as_str);
    digests.any(|it| !it.starts_with("localhost/")) && image["Identity"].get("Build").is_none()
}

/// Gives the image `tag` to the server as `name`, and returns its ID there, which depends on the engine's store.
/// `local` is the engine that has it, unless that is the server's own.
fn send(
    link: &Link,
    name: &str,
    tag: &str,
    base: &str,
    local: Option<(&str, Json)>,
) -> Result<String, Failure> {
    let Some((engine, image)) = local else {
        let printed = link.helper(&["image", name, tag, tag, base])?.finish()?;
        return Ok(printed.lines().last().unwrap_or_default().to_owned());
    };
    let platform = format!("linux/{}", image["Architecture"].as_str().unwrap_or_default());
    let wanted = link.platform();
    if platform != wanted {
        return Err(Failure::refused(format!(
            "`{name}` was built for {platform}, and the servers are {wanted}: build it with `--platform {wanted}`"
        )));
    }
    let mut channel = link.helper(&["image", name, tag, id_of(&image), base])?;
    if channel.line()? == HAS_IT {
        return channel.line();
    }
    let cannot = |error| Failure::failed(format!("cannot run `{engine} save`: {error}"));
    let mut save = Command::new(engine);
    let mut save = save.args(["save", "--", tag]).stdout(Stdio::piped()).spawn().map_err(cannot)?;
    let sent = delta::upload(&mut channel, name, &mut save.stdout.take().expect("it is a pipe"));
    // A failed `save` prints its own error, and the server rejects the truncated archive.
    save.wait().map_err(cannot)?;
    Ok(sent?.trim().to_owned())
}

/// The server's part. Unless it has the image `id`, it receives it as `tag`, with the unchanged parts of the image
/// `base`. Its last line is the ID.
pub(super) fn receive([name, tag, id, base]: [&str; 4], out: &mut File) -> Result<(), Failure> {
    let (engine, _) = engine_of_node();
    let receive = |out: &mut File| {
        let known = inspect(engine, id);
        writeln!(out, "{}", if known.is_some() { HAS_IT } else { "" })?;
        if known.is_none() {
            load(engine, base, out)?;
        }
        let image = known.or_else(|| inspect(engine, tag)).ok_or(io::ErrorKind::NotFound)?;
        match tag != name && inspect(engine, tag).is_some() {
            true => rename(engine, tag, name)?,
            false => run(engine, &["tag", id_of(&image), name], Stdio::null())?,
        }
        writeln!(out, "{}", id_of(&image))
    };
    receive(out)
        .map_err(|error| Failure::failed(format!("`{engine}` has not got the image: {error}")))
}

fn load(engine: &str, base: &str, out: &mut File) -> io::Result<()> {
    let earlier = scratch_file()?;
    // Without it, everything is sent.
    let mut save = Command::new(engine);
    save.args(["save", "--", base]).stdout(earlier.try_clone()?).stderr(Stdio::null()).status()?;
    let archive = scratch_file()?;
    delta::receive(&earlier, &archive, &mut sys::stdin(), out)?;
    drop(earlier);
    run(engine, &["load", "--quiet"], archive.into())
}

fn run(engine: &str, arguments: &[&str], input: Stdio) -> io::Result<()> {
    let printed = Command::new(engine).args(arguments).stdin(input).output()?;
    let why = || io::Error::other(String::from_utf8_lossy(&printed.stderr).trim().to_owned());
    printed.status.success().then_some(()).ok_or_else(why)
}
