//! A project with one service, and the edits of its user.

use quorate_core::apps::stack::delivery::{DIRECTORY, Entry, Permissions, Source, Version};
use quorate_core::apps::stack::path::{ancestors, is_within};
use quorate_core::apps::stack::plan::{Data, Kind, Plan, Storage};
use quorate_core::apps::stack::{Service, Stack, secret_name};
use quorate_sim::Rng;

use super::volume::Files;

/// The place of `./app`, which the service mounts at `/app`.
pub(super) const APP: &str = "project/app";
/// The service's other mounts.
pub(super) const TARGETS: [&str; 2] = ["/db", "/uploads"];
/// The volumes and the machine's paths that those may have.
pub(super) const SOURCES: [&str; 4] = ["shop_a", "shop_b", "/srv/a", "/srv/b"];
/// The files below `./app`. One is also a directory.
pub(super) const NAMES: [&str; 5] = ["/a", "/b", "/d", "/d/e", "/d/f"];

#[derive(Clone, Debug, Default)]
pub(super) struct Project {
    /// What is mounted at each of the targets.
    pub(super) sources: [Option<&'static str>; 2],
    /// The files below `./app`.
    pub(super) files: Files,
    pub(super) is_repository: bool,
    pub(super) checkout: u64,
    pub(super) excluded: Vec<String>,
    pub(super) overwritten: Vec<String>,
    pub(super) kept: Vec<String>,
}

/// Returns the place of a volume or a path.
pub(super) fn place_of(source: &str) -> String {
    source.strip_prefix("shop_").map_or(format!("host{source}"), |it| format!("volumes/{it}"))
}

impl Project {
    pub(super) fn edit(&mut self, rng: &mut Rng) {
        match rng.below(10) {
            0 | 1 => {
                let source =
                    Some(rng.any(&SOURCES)).filter(|it| !self.sources.contains(&Some(*it)));
                self.sources[rng.below(2) as usize] = source;
            }
            2 if rng.one_in(2) => self.excluded = vec![rng.any(&SOURCES).to_owned()],
            2 => self.excluded.clear(),
            3 => self.checkout = rng.below(2),
            4 => drop(self.files.remove(rng.any(&NAMES))),
            _ => {
                let name = rng.any(&NAMES);
                self.files.retain(|it, _| !is_within(it, name) && !is_within(name, it));
                self.files.insert(name.into(), format!("version {}", rng.below(3)));
            }
        }
    }

    pub(super) fn is_excluded(&self, source: &str) -> bool {
        self.excluded.iter().any(|it| it == source)
    }

    pub(super) fn stack(&self) -> Stack {
        let mut plan = Plan { project: "shop".into(), ..Plan::default() };
        let beside = Data::new("./app".into(), Kind::Project, Storage::Replicated);
        plan.mount(Some(APP), beside, ("web", "/app"), true);
        for (target, source) in TARGETS.iter().zip(self.sources) {
            let Some(source) = source else { continue };
            let kind = if source.starts_with('/') { Kind::Machine } else { Kind::Volume };
            let place = (!self.is_excluded(source)).then(|| place_of(source));
            let storage = if place.is_some() { Storage::Replicated } else { Storage::Excluded };
            plan.mount(
                place.as_deref(),
                Data::new(source.into(), kind, storage),
                ("web", target),
                true,
            );
        }

        let mut stack = Stack::new(secret_name(&"shop".parse().expect("it is a name"), 0));
        stack.services.insert("web".into(), Service::default());
        stack.plan = Some(plan);
        stack
    }

    pub(super) fn version(&self, is_deploy: bool) -> Version {
        let checkout = self.checkout.to_string();
        let source = if self.is_repository {
            Source::Repository
        } else {
            Source::Directory(checkout.clone())
        };
        let entry = |contents: &str| Entry {
            contents: contents.into(),
            permissions: Permissions { owner: None, mode: 0o755 },
            source: source.clone(),
        };
        let mut version = Version {
            id: format!("{:?}", (&self.files, self.checkout, &self.overwritten, &self.kept)),
            is_deploy,
            checkout,
            places: [APP.into()].into(),
            overwritten: self.overwritten.iter().cloned().collect(),
            ..Version::default()
        };
        for (name, contents) in &self.files {
            version
                .files
                .extend(ancestors(name).map(|it| (format!("{APP}{it}"), entry(DIRECTORY))));
            version.files.insert(format!("{APP}{name}"), entry(contents));
        }
        version
    }
}
