//! Decides where each mount's data is: in the stack's volume, in the project's secret, or on the machine.
//!
//! A writable absolute path is replicated unless the user excludes it, so only a path that already
//! has data needs a question. The cost is that the machine's own programs do not see those files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use quorate_apps::stack::Local;
use serde_json::{Value as Json, json};

use crate::error::Error;
use crate::model::{
    entries, entries_mut, items, items_mut, literal, replicas, services, take, text,
};
use crate::previous_version::Earlier;
use crate::project::{Place, Project, anonymous_place};
use crate::reading::Reading;
use crate::settings::{Options, Settings};

mod sealed;

/// What a container mounts from these is the machine's own state, and not its data.
const SYSTEM_PATHS: [&str; 9] = [
    "/dev",
    "/etc/localtime",
    "/etc/timezone",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/usr/lib",
    "/var/run",
];
/// Removable disks are mounted here.
const MEDIA_PATH: &str = "/run/media";
/// Many files mount these, and a list of them would bury the mounts that matter.
const TIME_ZONE_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];
/// A volume of one of these types is the same on every node, or is meant to be temporary.
const PORTABLE_TYPES: [&str; 7] = ["ceph", "cifs", "glusterfs", "nfs", "nfs4", "smb3", "tmpfs"];

/// Returns whether a path has the machine's own state, and no data.
pub(crate) fn is_system_path(path: &Path) -> bool {
    SYSTEM_PATHS.iter().any(|it| path.starts_with(it)) && !path.starts_with(MEDIA_PATH)
        || path.extension().is_some_and(|it| it == "sock")
}

/// Rewrites the mounts of one project.
pub(crate) struct Mounts<'a> {
    reading: &'a Reading,
    project: &'a mut Project,
    settings: &'a Settings,
    /// The command's options.
    given: &'a Options,
    earlier: &'a Earlier,
    /// The paths of the confidential files.
    sealed_files: BTreeSet<String>,
    /// The sources that entries such as `SERVICE:PATH` stand for. All services then get the same data.
    named_by_target: BTreeMap<&'a String, PathBuf>,
    /// The absolute paths that are replicated. None is below another.
    replicated: Vec<PathBuf>,
    /// The entries of `exclude` that have matched a mount.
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
        settings: &'a Settings,
        given: &'a Options,
        earlier: &'a Earlier,
    ) -> Mounts<'a> {
        project.sealed_versions =
            earlier.project.as_ref().map_or_default(|it| it.sealed_versions.clone());
        Mounts {
            reading,
            project,
            settings,
            given,
            earlier,
            sealed_files: BTreeSet::new(),
            named_by_target: BTreeMap::new(),
            replicated: Vec::new(),
            used: BTreeSet::new(),
            kept: json!({}),
            local: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub(crate) fn rewrite(&mut self, model: &mut Json) -> Result<(), Error> {
        for (name, service) in entries_mut(model, "services") {
            items_mut(service, "volumes").for_each(|mount| self.identify(name, mount));
        }
        self.choose_absolute_paths(model);

        for (name, service) in entries_mut(model, "services") {
            let has_replicas = replicas(service) > 1;
            for mount in items_mut(service, "volumes") {
                match (mount["type"].as_str(), mount.get("source").map(text)) {
                    (Some("bind"), Some(source)) => self.bind(name, mount, source.as_ref())?,
                    (Some("volume"), Some(volume)) => self.named(name, mount, &volume),
                    (Some("volume"), None) if !has_replicas => self.anonymous(name, mount),
                    _ => {}
                }
            }
            self.note_machine_parts(name, service);
        }
        self.exclude_anonymous_volumes(model);
        model["volumes"] = self.kept.take();

        for kind in ["secrets", "configs"] {
            for (name, declared) in entries_mut(model, kind) {
                self.secret_or_config(kind, name, declared)?;
            }
        }
        self.project.sealed_versions.retain(|file| self.sealed_files.contains(file));
        self.inherit_writability();
        let unused = self.settings.exclude.list().iter().filter(|it| !self.used.contains(it));
        self.notes.extend(unused.map(|it| format!("no service mounts `{it}`: check its spelling")));
        Ok(())
    }

    /// Makes a mount name its data in one way, and finds the options that name it by its target.
    fn identify(&mut self, service: &str, mount: &mut Json) {
        let Some(source) = mount.get("source").map(text) else { return };
        let options = &self.reading.model["volumes"][&source]["driver_opts"];
        if mount["type"] == "bind" && self.beside(source.as_ref()).is_none() {
            mount["x-nocopy"] = json!(true);
        } else if mount["type"] == "volume"
            && text(&options["o"]).split(',').any(|it| it.ends_with("bind"))
        {
            let device =
                Path::new(&text(&options["device"])).join(text(&mount["volume"]["subpath"]));
            let device = self.reading.checkout.absolute(device);
            redirect(mount, &device.to_string_lossy());
            let by_key = self.settings.exclude.list().iter().filter(|it| **it == source);
            self.named_by_target.extend(by_key.map(|it| (it, device.clone())));
        }

        let by_target = format!("{service}:{}", text(&mount["target"]));
        let entries = self.settings.exclude.list().iter().chain(self.settings.replicate.list());
        let entries =
            entries.filter(|it| it.trim_end_matches('/') == by_target.trim_end_matches('/'));
        self.named_by_target.extend(entries.map(|it| (it, text(&mount["source"]).into())));
    }

    /// Returns the entry of `list` that is closest to a source, which is a volume's key or an absolute path.
    fn closest(&self, list: &'a [String], source: &Path) -> Option<(usize, &'a String)> {
        let depth = |entry: &'a String| {
            let absolute = self.reading.checkout.absolute(entry);
            let path = self.named_by_target.get(entry).unwrap_or(&absolute);
            let is_named = source.starts_with(path) || Path::new(entry) == source;
            is_named.then(|| (path.components().count(), entry))
        };
        list.iter().filter_map(depth).max()
    }

    fn is_excluded(&mut self, source: &Path) -> bool {
        let Some((depth, entry)) = self.closest(self.settings.exclude.list(), source) else {
            return false;
        };
        self.used.insert(entry);
        self.closest(self.settings.replicate.list(), source).is_none_or(|(it, _)| it <= depth)
    }

    /// A writable mount is replicated unless the user has excluded it.
    fn choose_absolute_paths(&mut self, model: &Json) {
        let mut all = BTreeSet::new();
        let mounts = services(model).flat_map(|(_, it)| items(&it["volumes"]));
        for mount in mounts.filter(|it| it["type"] == "bind") {
            let path = PathBuf::from(text(&mount["source"]));
            let is_named = self.closest(self.settings.replicate.list(), &path).is_some();
            let is_data = is_named || mount["read_only"] != true && !is_system_path(&path);
            let is_possible = path.parent().is_some() && self.beside(&path).is_none();
            if is_data && is_possible && !self.is_excluded(&path) {
                all.insert(path);
            }
        }
        for path in all {
            if self.replicated.iter().all(|it| !path.starts_with(it)) {
                self.replicated.push(path);
            }
        }
    }

    fn leave(&mut self, what: &str, service: &str, target: &str) {
        self.local.push(Local::new(format!("{what}, which `{service}` mounts at {target}"), None));
    }

    fn named(&mut self, service: &str, mount: &mut Json, key: &str) {
        let declared = &self.reading.model["volumes"][key];
        let name = text(&declared["name"]);
        let driver = declared.get("driver").map(text).filter(|it| it != "local");
        let kind = driver.or(declared["driver_opts"].get("type").map(text));
        let is_excluded = self.is_excluded(key.as_ref()) || self.is_excluded(name.as_ref());
        if is_excluded || kind.is_some() {
            let mut declared = declared.clone();
            if declared["external"] != true {
                take(&mut declared, "name");
            }
            self.kept[key] = declared;
            if is_excluded || kind.as_deref().is_some_and(|it| PORTABLE_TYPES.contains(&it)) {
                self.project.chosen.insert(key.to_owned());
            }
            let kind = kind.unwrap_or_else(|| "excluded".to_owned());
            return self.leave(
                &format!("the {kind} volume `{key}`"),
                service,
                &text(&mount["target"]),
            );
        }

        let place = self.place_of_volume(&name);
        self.project.external.extend((declared["external"] == true).then(|| place.clone()));
        self.project.places.insert(place.clone(), Place::Volume(Some(name)));
        let below = text(&mount["volume"]["subpath"]);
        redirect(mount, format!("./{place}/{}", below.trim_matches('/')).trim_end_matches('/'));
    }

    /// As under Compose, a volume's name on the engine identifies its data, whatever its key.
    fn place_of_volume(&self, name: &str) -> String {
        let named = format!("named/{name}");
        let is_known = self.earlier.stack().is_some_and(|it| it.data.contains(&named));
        match name.strip_prefix(&format!("{}_", self.reading.name())) {
            Some(key) if !is_known => format!("volumes/{key}"),
            _ => named,
        }
    }

    fn anonymous(&mut self, service: &str, mount: &mut Json) {
        let target = text(&mount["target"]);
        let own = format!("{service}:{}", target.trim_end_matches('/'));
        if self.settings.exclude.list().iter().all(|it| it.trim_end_matches('/') != own) {
            let place = anonymous_place(service, &target);
            redirect(mount, &format!("./{place}"));
            self.project.places.insert(place, Place::Volume(None));
        }
    }

    /// Only a node knows the `VOLUME` paths of an image, so any path of a service is accepted.
    fn exclude_anonymous_volumes(&mut self, model: &Json) {
        for entry in self.settings.exclude.list() {
            let Some((service, target)) = entry.split_once(':') else { continue };
            if model["services"].get(service).is_some() && self.used.insert(entry) {
                self.leave("an excluded volume", service, target);
                self.project.excluded.insert((service.into(), target.trim_end_matches('/').into()));
            }
        }
    }

    fn bind(&mut self, service: &str, mount: &mut Json, path: &Path) -> Result<(), Error> {
        let is_writable = mount["read_only"] != true;
        let is_excluded = self.is_excluded(path);
        let target = text(&mount["target"]);
        let top = self.replicated.iter().find(|it| path.starts_with(it)).filter(|_| !is_excluded);
        match (self.beside(path), top) {
            (Some((place, shown)), _) if is_excluded => {
                let key =
                    format!("excluded-{:.12}", blake3::hash(place.as_bytes()).to_hex().as_str());
                self.kept[&key] = json!({});
                mount["type"] = json!("volume");
                mount["source"] = json!(key);
                take(mount, "bind");
                self.project.chosen.insert(key);
                self.leave(&format!("the excluded directory `{shown}`"), service, &target);
            }
            (Some((place, _)), _) if !is_writable && self.is_dotenv(&place, path) => {
                let place = self.seal_file(&sealed::dotenv_name(&place), path)?;
                redirect(mount, &format!("./{place}"));
            }
            (Some((place, shown)), _) => {
                redirect(mount, &format!("./{place}"));
                self.add_beside(place, shown, is_writable);
            }
            (None, Some(top)) => {
                let plain = |it: &Path| it.components().collect::<PathBuf>().display().to_string();
                redirect(mount, &format!("./host{}", plain(path)));
                self.project.places.insert(format!("host{}", plain(top)), Place::Host(plain(top)));
            }
            (None, None) => {
                take(mount, "x-nocopy");
                self.project.chosen.extend(is_excluded.then(|| path.display().to_string()));
                if is_writable || TIME_ZONE_FILES.iter().all(|it| path != Path::new(it)) {
                    self.leave(&format!("the machine's {}", path.display()), service, &target);
                }
            }
        }
        Ok(())
    }

    /// Returns the place of a path that belongs to the project, and that path relative to the Compose file.
    fn beside(&self, path: &Path) -> Option<(String, String)> {
        let levels = if self.reading.relative.contains(path) { usize::MAX } else { 0 };
        self.reading.checkout.place(path, levels)
    }

    fn add_beside(&mut self, place: String, path: String, is_writable: bool) {
        let known = self.project.places.get(&place);
        let is_writable =
            is_writable || matches!(known, Some(Place::Beside { is_writable: true, .. }));
        self.project.places.insert(place, Place::Beside { path, is_writable });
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
    }
}

/// Makes a mount a bind mount of `source`.
fn redirect(mount: &mut Json, source: &str) {
    if take(mount, "volume").is_some_and(|options| options["nocopy"] == true) {
        mount["x-nocopy"] = json!(true);
    }
    mount["type"] = json!("bind");
    mount["source"] = literal(source);
    // If the volume is not mounted, the container must not start on an empty directory.
    mount["bind"]["create_host_path"] = json!(false);
}
