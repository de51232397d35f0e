//! Decides where each mount's data is: in the stack's volume, in the project's secret, or on the machine.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Component, Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_apps::stack::Local;
use serde_json::{Value as Json, json};

use crate::error::{Error, failed};
use crate::model::{entries, entries_mut, items, items_mut, literal, replicas, take, text};
use crate::project::{Place, Project, SEALED, anonymous_place};
use crate::reading::Reading;

/// What a container mounts from these is the machine's own state, and not its data.
const SYSTEM_PATHS: [&str; 11] = [
    "/dev",
    "/etc/localtime",
    "/etc/timezone",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
    "/usr/lib",
    "/var/lib/docker",
    "/var/run",
];
/// Many files mount these, and a list of them would bury the mounts that matter.
const TIME_ZONE_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];
/// Maximum size of a confidential file, in bytes.
const MAX_SEALED_BYTES: u64 = 256 << 10;

/// A file or directory on the user's machine that a place may begin with.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Source {
    /// Its path in the volume and in the artifact.
    pub place: String,
    /// Its absolute path.
    pub path: PathBuf,
    /// Its path relative to the Compose file, as in `./conf`.
    pub shown: String,
    /// Whether a service can write to it.
    pub is_writable: bool,
}

/// Rewrites the mounts of one project.
pub(crate) struct Mounts<'a> {
    reading: &'a Reading,
    project: &'a mut Project,
    exclude: &'a [String],
    replicate: &'a [String],
    /// The entries of those two that have matched a mount.
    used: BTreeSet<&'a String>,
    /// The volumes that stay the engine's.
    kept: Json,
    pub(crate) local: Vec<Local>,
    pub(crate) notes: Vec<String>,
}

impl<'a> Mounts<'a> {
    pub(crate) fn new(
        reading: &'a Reading,
        project: &'a mut Project,
        exclude: &'a [String],
        replicate: &'a [String],
    ) -> Mounts<'a> {
        Mounts {
            reading,
            project,
            exclude,
            replicate,
            used: BTreeSet::new(),
            kept: json!({}),
            local: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub(crate) fn rewrite(&mut self, model: &mut Json) -> Result<(), Error> {
        for (name, service) in entries_mut(model, "services") {
            let has_replicas = replicas(service) > 1;
            for mount in items_mut(service, "volumes") {
                match (mount["type"].as_str(), mount.get("source").map(text)) {
                    (Some("bind"), Some(source)) => self.bind(name, mount, source.as_ref())?,
                    (Some("volume"), Some(volume)) => self.named(name, mount, &volume)?,
                    (Some("volume"), None) if !has_replicas => self.anonymous(name, mount),
                    _ => {}
                }
            }
            self.note_machine_parts(name, service);
        }
        self.exclude_image_volumes(model);
        model["volumes"] = self.kept.take();
        for kind in ["secrets", "configs"] {
            for (name, declared) in entries_mut(model, kind) {
                self.secret_or_config(kind, name, declared)?;
            }
        }
        self.inherit_writability();
        let unused = self.exclude.iter().chain(self.replicate).filter(|it| !self.used.contains(it));
        self.notes.extend(unused.map(|it| format!("no service mounts `{it}`: check its spelling")));
        Ok(())
    }

    /// Returns whether `list` has an entry for a mount. `source` is a volume's name or an absolute path.
    fn is_listed(
        &mut self,
        list: &'a [String],
        service: &str,
        mount: &Json,
        source: &Path,
    ) -> bool {
        let by_target = format!("{service}:{}", text(&mount["target"]));
        let matches = |entry: &&String| {
            entry.trim_end_matches('/') == by_target.trim_end_matches('/')
                || Path::new(entry) == source
                || normalized(&self.reading.directory.join(entry)) == source
        };
        let found: Vec<&String> = list.iter().filter(matches).collect();
        self.used.extend(&found);
        !found.is_empty()
    }

    fn leave(&mut self, what: &str, service: &str, mount: &Json, remedy: Option<String>) {
        let target = text(&mount["target"]);
        let what = format!("{what}, which `{service}` mounts at {target}");
        self.local.push(Local::new(what, remedy));
    }

    fn named(&mut self, service: &str, mount: &mut Json, name: &str) -> Result<(), Error> {
        let declared = &self.reading.model["volumes"][name];
        let options = &declared["driver_opts"];
        if text(&options["o"]).split(',').any(|it| it.ends_with("bind")) {
            let device = normalized(&self.reading.directory.join(text(&options["device"])));
            return self.bind(service, mount, &device);
        }
        let driver = declared.get("driver").map(text).filter(|it| it != "local");
        let kind = driver.or(options.get("type").map(text));
        if self.is_listed(self.exclude, service, mount, name.as_ref()) || kind.is_some() {
            let mut declared = declared.clone();
            if declared["external"] != true {
                take(&mut declared, "name");
            }
            self.kept[name] = declared;
            let kind = kind.unwrap_or_else(|| "excluded".to_owned());
            self.leave(&format!("the {kind} volume `{name}`"), service, mount, None);
            return Ok(());
        }
        // As under Compose, a `name` of its own identifies the data, whatever its key.
        let own = declared.get("name").map(text);
        let own =
            own.filter(|it| *it != format!("{}_{name}", self.reading.name()) && !it.contains('/'));
        let place = own.map_or_else(|| format!("volumes/{name}"), |it| format!("named/{it}"));
        let earlier =
            self.project.places.insert(place.clone(), Place::Volume(Some(text(&declared["name"]))));
        if declared["external"] == true && earlier.is_none() {
            self.notes.push(format!(
                "the external volume `{name}` becomes a replicated one of this stack; `--exclude {name}` \
                 uses each machine's own"
            ));
        }
        let below = mount["volume"].get("subpath").map(text);
        redirect(
            mount,
            &below.map_or(place.clone(), |it| format!("{place}/{}", it.trim_matches('/'))),
        );
        Ok(())
    }

    fn anonymous(&mut self, service: &str, mount: &mut Json) {
        if !self.is_listed(self.exclude, service, mount, "".as_ref()) {
            let place = anonymous_place(service, &text(&mount["target"]));
            redirect(mount, &place);
            self.project.places.insert(place, Place::Volume(None));
        } else {
            self.leave("an excluded anonymous volume", service, mount, None);
        }
    }

    /// Only a node knows the `VOLUME` paths of an image, so any path of a service is accepted.
    fn exclude_image_volumes(&mut self, model: &Json) {
        for entry in self.exclude {
            let Some((service, target)) = entry.split_once(':') else { continue };
            if model["services"].get(service).is_some() && self.used.insert(entry) {
                self.leave("an excluded volume", service, &json!({ "target": target }), None);
                self.project.excluded.insert((service.into(), target.trim_end_matches('/').into()));
            }
        }
    }

    fn bind(&mut self, service: &str, mount: &mut Json, path: &Path) -> Result<(), Error> {
        let is_writable = mount["read_only"] != true;
        let is_excluded = self.is_listed(self.exclude, service, mount, path);
        let beside = self.beside(path);
        match beside {
            Some((place, shown)) if is_excluded => {
                let name =
                    format!("excluded-{:.12}", blake3::hash(place.as_bytes()).to_hex().as_str());
                self.kept[&name] = json!({});
                mount["type"] = json!("volume");
                mount["source"] = json!(name);
                take(mount, "bind");
                self.leave(&format!("the excluded directory `{shown}`"), service, mount, None);
            }
            Some((place, _)) if is_dotenv(path) && !is_writable => {
                redirect(
                    mount,
                    &self.seal_file(&format!("file-{}", place.replace('/', "-")), path)?,
                );
            }
            Some((place, shown)) => {
                redirect(mount, &place);
                self.add_beside(place, shown, is_writable);
            }
            None if self.is_listed(self.replicate, service, mount, path) => {
                let path = path.to_string_lossy();
                let place = format!("host{}", path.trim_end_matches('/'));
                redirect(mount, &place);
                self.project.places.insert(place, Place::Host(path.into_owned()));
            }
            None if !is_writable && TIME_ZONE_FILES.iter().any(|it| path == Path::new(it)) => {}
            None => {
                let is_system = SYSTEM_PATHS.iter().any(|it| path.starts_with(it))
                    || path.parent().is_none()
                    || path.extension().is_some_and(|it| it == "sock");
                let path = path.display();
                let remedy = (is_writable && !is_system && !is_excluded).then(|| {
                    format!(
                        "deploy with `--replicate {path}`, or with `--exclude {path}` if every node has it"
                    )
                });
                self.leave(&format!("the machine's {path}"), service, mount, remedy);
            }
        }
        Ok(())
    }

    /// Returns the place of a path that belongs to the project, and that path relative to the Compose file.
    fn beside(&self, path: &Path) -> Option<(String, String)> {
        let directory = &self.reading.directory;
        let levels = if self.reading.relative.contains(path) { usize::MAX } else { 1 };
        let mut ancestors = directory.ancestors().take(levels).enumerate();
        let (up, below) = ancestors.find_map(|(up, it)| Some((up, path.strip_prefix(it).ok()?)))?;
        let top = if up == 0 { "project".to_owned() } else { format!("parent-{up}") };
        let start = if up == 0 { "./".to_owned() } else { "../".repeat(up) };
        let below = below.to_string_lossy();
        let place = format!("{top}/{below}").trim_end_matches('/').to_owned();
        Some((place, start + &below))
    }

    fn add_beside(&mut self, place: String, path: String, is_writable: bool) {
        let known = self.project.places.get(&place);
        let is_writable =
            is_writable || matches!(known, Some(Place::Beside { is_writable: true, .. }));
        self.project.places.insert(place, Place::Beside { path, is_writable, shipped: None });
    }

    /// A service can write to a read-only mount's source through a directory above it.
    fn inherit_writability(&mut self) {
        let places = &mut self.project.places;
        let writable =
            places.iter().filter(|(_, it)| matches!(it, Place::Beside { is_writable: true, .. }));
        let writable: Vec<String> = writable.map(|(place, _)| place.clone()).collect();
        for (place, kind) in places {
            if let Place::Beside { is_writable, .. } = kind {
                *is_writable = writable.iter().any(|it| Path::new(place).starts_with(it));
            }
        }
    }

    fn secret_or_config(
        &mut self,
        kind: &str,
        name: &str,
        declared: &mut Json,
    ) -> Result<(), Error> {
        if declared["external"] == true {
            return Ok(());
        }
        take(declared, "name");
        let own = format!("{kind}-{name}");
        let file = declared.get("file").map(|it| PathBuf::from(text(it)));
        let place = match (take(declared, "environment"), file) {
            (Some(variable), _) => {
                take(declared, "content");
                let value = self.reading.variables.get(&text(&variable)).cloned();
                self.seal(&own, value.unwrap_or_default().as_bytes())
            }
            (None, Some(path)) => match self.beside(&path).filter(|_| kind == "configs") {
                Some((place, shown)) => {
                    path.metadata().map_err(failed("read", &path))?;
                    self.add_beside(place.clone(), shown, false);
                    place
                }
                None => self.seal_file(&own, &path)?,
            },
            (None, None) => return Ok(()),
        };
        declared["file"] = literal(&format!("./{place}"));
        Ok(())
    }

    fn seal_file(&mut self, name: &str, path: &Path) -> Result<String, Error> {
        if path.metadata().map_err(failed("read", path))?.len() > MAX_SEALED_BYTES {
            return Err(Error::Setting(format!(
                "{} has more than {MAX_SEALED_BYTES} bytes, which is too much for a secret: mount it",
                path.display()
            )));
        }
        Ok(self.seal(name, &fs::read(path).map_err(failed("read", path))?))
    }

    fn seal(&mut self, name: &str, contents: &[u8]) -> String {
        let place = format!("{SEALED}{name}");
        self.project.sealed.insert(place.clone(), BASE64_STANDARD.encode(contents));
        place
    }

    fn note_machine_parts(&mut self, name: &str, service: &Json) {
        let devices = items(&service["devices"]).map(|it| text(it.get("source").unwrap_or(it)));
        let mut all: Vec<String> = devices.map(|it| format!("the machine's device {it}")).collect();
        let others = items(&service["volumes_from"]).map(text);
        let others = others.filter(|it| it.starts_with("container:"));
        all.extend(others.map(|it| format!("the volumes of the {}", it.replacen(':', " ", 1))));
        all.extend((service["use_api_socket"] == true).then(|| "the engine's socket".to_owned()));
        for (network, _) in entries(&service["networks"]) {
            let declared = &self.reading.model["networks"][network];
            let is_external = declared["external"] == true;
            all.extend(
                is_external.then(|| format!("the machine's network `{}`", text(&declared["name"]))),
            );
        }
        let all = all.into_iter().map(|it| format!("{it}, which `{name}` uses"));
        self.local.extend(all.map(|it| Local::new(it, None)));
        if replicas(service) > 1 {
            let what = format!("any anonymous volumes of `{name}`, which has several containers");
            self.local.push(Local::new(what, None));
        }
    }
}

/// Makes a mount a bind mount of a place.
fn redirect(mount: &mut Json, place: &str) {
    if take(mount, "volume").is_some_and(|options| options["nocopy"] == true) {
        mount["x-nocopy"] = json!(true);
    }
    mount["type"] = json!("bind");
    mount["source"] = literal(&format!("./{place}"));
    // If the volume is not mounted, the container must not start on an empty directory.
    mount["bind"]["create_host_path"] = json!(false);
}

fn is_dotenv(path: &Path) -> bool {
    path.is_file() && path.file_name().is_some_and(|it| it.as_encoded_bytes().ends_with(b".env"))
}

/// Resolves `.` and `..` without the file system, as Compose does.
pub(crate) fn normalized(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => drop(result.pop()),
            part => result.push(part),
        }
    }
    result
}
