//! Lists what a project's services mount, for its [plan](quorate_apps::stack::plan).

use std::collections::BTreeMap;
use std::path::Path;

use quorate_apps::stack::path::below;
use quorate_apps::stack::plan::{Data, Kind, Plan, Storage};
use serde_json::Value as Json;

use crate::model::{items, replicas, services, text};
use crate::mounts::is_system_path;
use crate::project::{Place, Project, describe_place, mounts_of, place_of};
use crate::render::targets;

/// The `VOLUME` paths of each service's image.
pub type ImageVolumes = BTreeMap<String, Vec<String>>;

impl Project {
    /// Returns the [`data`](Plan::data) of its plan.
    #[must_use]
    pub fn planned_data(&self, images: &ImageVolumes) -> BTreeMap<String, Data> {
        let mut model = self.model.clone();
        self.add_image_volumes(&mut model, images);
        let mut plan = Plan::default();
        for mount in mounts_of(&model).iter().filter(|it| !it.target.is_empty()) {
            let data = self.describe_replicated(&mount.source);
            plan.mount(
                Some(&mount.source),
                data,
                (&mount.service, &mount.target),
                mount.is_writable,
            );
        }

        for (name, service) in services(&model) {
            for mount in items(&service["volumes"]) {
                if let Some(data) = self.describe_other(name, mount) {
                    plan.mount(
                        None,
                        data,
                        (name, &text(&mount["target"])),
                        mount["read_only"] != true,
                    );
                }
            }
            let mounted = targets(&model, name);
            let of_image =
                images.get(name).into_iter().flatten().map(|it| it.trim_end_matches('/'));
            for target in of_image.filter(|it| replicas(service) > 1 && !mounted.contains(*it)) {
                plan.mount(None, self.describe_anonymous(name, target), (name, target), true);
            }
        }
        plan.data
    }

    fn describe_replicated(&self, source: &str) -> Data {
        let place = self.places.iter().find_map(|(it, kind)| Some((it, kind, below(source, it)?)));
        let (name, kind) = match place {
            Some((place, Place::Volume(Some(name)), rest)) => {
                let kind =
                    if self.external.contains(place) { Kind::External } else { Kind::Volume };
                (format!("{name}{rest}"), kind)
            }
            Some((_, Place::Host(_), _)) => (describe_place(source), Kind::Machine),
            Some((_, Place::Beside { .. }, _)) => (describe_place(source), Kind::Project),
            _ => (describe_place(source), Kind::Anonymous),
        };
        Data::new(name, kind, Storage::Replicated)
    }

    /// Describes a mount that is not in the volume, if it may have data.
    fn describe_other(&self, service: &str, mount: &Json) -> Option<Data> {
        let source = text(&mount["source"]);
        let kind = match mount["type"].as_str()? {
            "volume" if source.is_empty() => {
                return Some(
                    self.describe_anonymous(service, text(&mount["target"]).trim_end_matches('/')),
                );
            }
            "volume" => Kind::Volume,
            "bind" if place_of(&mount["source"]).is_none() => Kind::Machine,
            _ => return None,
        };
        // Monitors read all of a machine.
        let is_machine = source == "/" && mount["read_only"] == true;
        let is_data = !is_machine && !is_system_path(Path::new(&source));
        let storage =
            if self.chosen.contains(&source) { Storage::Excluded } else { Storage::Local };
        is_data.then(|| Data::new(source, kind, storage))
    }

    fn describe_anonymous(&self, service: &str, target: &str) -> Data {
        let is_excluded = self.excluded.contains(&(service.into(), target.into()));
        let storage = if is_excluded { Storage::Excluded } else { Storage::Local };
        Data::new(format!("{service}:{target}"), Kind::Anonymous, storage)
    }
}
