//! Compares a new version's plan with the remembered one, and with what the nodes have.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::{Data, FirstCopy, Kind, Plan, Question, Storage, Topic, Variable, service_of};
use crate::image;
use crate::stack::path::is_within;
use crate::stack::{MAX_ENTRIES, Stack};
use crate::values::{Id, Name};

/// The usual ports of databases and queues, which a file for development often publishes.
const DATABASE_PORTS: [u16; 9] = [1433, 2379, 3306, 5432, 6379, 9042, 9200, 11211, 27017];
/// Number of ports that a question lists.
const MAX_LISTED_PORTS: usize = 8;

/// The answers that a version's project does not already reflect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Answers {
    /// The volumes and paths that begin with a machine's data.
    pub replicate: Vec<String>,
    /// The projects, volumes, paths, mounts and variables whose data or value the stack does not need.
    pub without: Vec<String>,
    /// The services whose ports may be open.
    pub publish: Vec<String>,
    /// Whether services with data may get newer images.
    pub pulls: bool,
    /// Whether the stack begins with the data of the project on the command's node.
    pub takes_over: bool,
}

/// What one node has of the things that a plan names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The path on that machine of each volume and path that has data, by its name.
    pub occupied: BTreeMap<String, String>,
    /// The paths that are on a file system of their own.
    pub on_own_disk: BTreeSet<String>,
    /// Whether plain Compose has containers of the project.
    pub has_containers: bool,
}

/// All that a review depends on, apart from the new version.
#[derive(Clone, Debug)]
pub struct Situation<'a> {
    /// The version that works, if there is one. It has a plan.
    pub current: Option<&'a Stack>,
    /// Whether the stack has data from before a removal by 0.3.0, which has kept no plan.
    pub was_removed: bool,
    /// Each node's name and what it has, unless it could not be asked.
    pub nodes: &'a BTreeMap<NodeId, (String, Option<Found>)>,
    /// The nodes that could run the stack.
    pub eligible: &'a [NodeId],
    /// The node that runs it.
    pub runs_on: Option<NodeId>,
    /// The node of the command.
    pub here: NodeId,
    /// The plans of the other stacks.
    pub others: &'a [(&'a Name, &'a Plan)],
    /// The number of the deploy.
    pub deploy: u64,
    /// The user's answers.
    pub answers: &'a Answers,
}

/// Returns the plan of the version `next`, with the first contents of its data, or else all open questions.
///
/// # Errors
///
/// Fails if there is a question.
pub fn review(situation: &Situation<'_>, next: &Stack) -> Result<Plan, Vec<Question>> {
    let proposed = next.plan.as_ref().expect("a new version has a plan");
    let remembered = situation.current.map(|it| it.plan.as_ref().expect("it has a plan"));
    let mut this = Review {
        situation,
        remembered,
        proposed,
        plan: proposed.clone(),
        source: situation.runs_on,
        questions: Vec::new(),
    };

    let has_original = this.check_original();
    for (key, data) in proposed.mounted() {
        match data.storage {
            Storage::Replicated => this.check_first_contents(key, data, has_original),
            Storage::Local => this.check_local(data),
            Storage::Excluded => {}
        }
    }
    for (key, data) in remembered.iter().flat_map(|it| &it.data) {
        this.check_earlier_data(key, data, next);
    }
    this.check_images(next);
    this.check_ports();
    this.check_variables();
    this.plan.variables.retain(|_, it| *it != Variable::Default);

    if this.questions.is_empty() { Ok(this.plan) } else { Err(this.questions) }
}

struct Review<'a> {
    situation: &'a Situation<'a>,
    remembered: Option<&'a Plan>,
    proposed: &'a Plan,
    plan: Plan,
    /// The node on which the version starts, once that is decided.
    source: Option<NodeId>,
    questions: Vec<Question>,
}

impl Review<'_> {
    fn ask(&mut self, topic: Topic, detail: &str, subject: &str) {
        Question::add(&mut self.questions, topic, detail, subject.into());
    }

    /// Returns whether a list of answers names something, a path above it, or the key of that volume.
    fn names(&self, list: &[String], name: &str) -> bool {
        let key = name.strip_prefix(&self.proposed.project).and_then(|it| it.strip_prefix('_'));
        let mut entries = list.iter().filter(|it| !it.is_empty());
        entries.any(|it| is_within(name, it) || key == Some(it))
    }

    fn is_given_up(&self, name: &str) -> bool {
        self.names(&self.situation.answers.without, name)
    }

    /// Returns the nodes whose answer meets a condition.
    fn nodes(&self, is_chosen: impl Fn(Option<&Found>) -> bool) -> Vec<NodeId> {
        let chosen = self.situation.nodes.iter().filter(|(_, (_, it))| is_chosen(it.as_ref()));
        chosen.map(|(node, _)| *node).collect()
    }

    fn holders(&self, name: &str) -> Vec<NodeId> {
        self.nodes(|found| found.is_some_and(|it| it.occupied.contains_key(name)))
    }

    fn list(&self, nodes: &[NodeId]) -> String {
        nodes.iter().map(|it| self.situation.nodes[it].0.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// One question covers all volumes of a project that has run under Compose. Returns whether it has.
    fn check_original(&mut self) -> bool {
        let Situation { was_removed, answers, here, .. } = self.situation;
        if self.remembered.is_some() || *was_removed {
            return false;
        }
        let project = &self.proposed.project;
        let is_open = |data: &&Data| {
            data.kind == Kind::Volume
                && data.is_replicated()
                && !self.is_given_up(&data.name)
                && !self.names(&answers.replicate, &data.name)
        };
        let open: Vec<&Data> = self.proposed.data.values().filter(is_open).collect();
        let has_data = |it: &Found| {
            it.has_containers || open.iter().any(|data| it.occupied.contains_key(&data.name))
        };
        let nodes = self.nodes(|found| found.is_some_and(has_data));
        let unknown = self.nodes(|found| found.is_none());

        if answers.takes_over && (nodes.is_empty() || nodes.contains(here)) {
            return true;
        }
        if answers.without.contains(project) {
            return true;
        }
        if !nodes.is_empty() {
            self.ask(Topic::Original, &self.list(&nodes), project);
        } else if !unknown.is_empty() && !open.is_empty() {
            let list = self.list(&unknown);
            open.iter().for_each(|it| self.ask(Topic::Unknown, &list, &it.name));
        }
        !nodes.is_empty() || !unknown.is_empty()
    }

    /// Decides what replicated data begins with, unless the volume has it.
    fn check_first_contents(&mut self, key: &str, data: &Data, has_original: bool) {
        let Situation { answers, was_removed, others, .. } = self.situation;
        let name = &data.name;
        let mut known = self.remembered.iter().flat_map(|it| &it.data);
        if let Some((above, earlier)) = known.find(|(above, _)| is_within(key, above)) {
            if above == key && !self.is_given_up(name) {
                self.set_copy(key, earlier.copy.clone());
            }
            return;
        }
        // The entry above it brings its contents, and a volume may have several entries.
        let is_inside = self.proposed.covering(key).is_some_and(|(above, _)| above != key);
        let is_volume = matches!(data.kind, Kind::Volume | Kind::External);
        if is_inside || !is_volume && data.kind != Kind::Machine || self.is_given_up(name) {
            return;
        }

        let is_shared = |it: &Data| {
            let is_same = is_within(name, &it.name) || is_within(&it.name, name);
            it.is_replicated() && is_same && !matches!(it.kind, Kind::Project | Kind::Anonymous)
        };
        if let Some((other, _)) = others.iter().find(|(_, it)| it.data.values().any(is_shared)) {
            return self.ask(Topic::OtherStack, other.as_str(), name);
        }

        let is_chosen = self.names(&answers.replicate, name);
        let holders = self.holders(name);
        let is_taken = answers.takes_over && holders.contains(&self.situation.here);
        if is_volume && (*was_removed || is_taken) || is_taken && is_chosen {
            return;
        }
        if data.kind == Kind::Volume && has_original && !is_chosen {
            return;
        }
        if holders.is_empty() {
            self.begin_empty(key, data, is_chosen);
        } else {
            self.begin_with_copy(key, name, &holders, is_chosen);
        }
    }

    fn set_copy(&mut self, key: &str, copy: Option<FirstCopy>) {
        self.plan.data.get_mut(key).expect("the plan has the proposed data").copy = copy;
    }

    /// Data that has survived a removal is newer than the copy with which it began.
    fn copying_deploy(&self) -> u64 {
        if self.situation.was_removed { 0 } else { self.situation.deploy }
    }

    fn begin_empty(&mut self, key: &str, data: &Data, is_chosen: bool) {
        let name = &data.name;
        let unknown = self.nodes(|found| found.is_none());
        let disks = self.nodes(|found| found.is_some_and(|it| it.on_own_disk.contains(name)));
        if !unknown.is_empty() && data.kind != Kind::Volume {
            self.ask(Topic::Unknown, &self.list(&unknown), name);
        } else if data.kind == Kind::External {
            self.ask(Topic::External, "", name);
        } else if !disks.is_empty() && !is_chosen {
            self.ask(Topic::OwnDisk, &self.list(&disks), name);
        } else if data.kind == Kind::Machine {
            // It may have an owner, and the running version may still write there.
            let deploy = self.copying_deploy();
            self.set_copy(key, Some(FirstCopy { path: name.clone(), node: None, deploy }));
        }
    }

    fn begin_with_copy(&mut self, key: &str, name: &str, holders: &[NodeId], is_chosen: bool) {
        let Situation { nodes, eligible, here, .. } = self.situation;
        let list = self.list(holders);
        let mut known = self.remembered.iter().flat_map(|it| it.data.keys());
        if known.any(|it| is_within(it, key)) {
            return self.ask(Topic::Above, &list, name);
        }

        let only = holders.first().filter(|_| holders.len() == 1);
        let node = self.source.or(only.copied()).unwrap_or(*here);
        if !holders.contains(&node) || !eligible.contains(&node) {
            return self.ask(Topic::Elsewhere, &list, name);
        }
        if !is_chosen {
            let others = if holders.len() > 1 { " and other nodes" } else { "" };
            return self.ask(Topic::Existing, &format!("{}{others}", nodes[&node].0), name);
        }
        self.source = Some(node);
        let path = nodes[&node].1.as_ref().expect("it has answered").occupied[name].clone();
        let deploy = self.copying_deploy();
        self.set_copy(key, Some(FirstCopy { path, node: Some(Id(node)), deploy }));
    }

    /// Checks data that stays on the machine, although the user has not excluded it.
    fn check_local(&mut self, data: &Data) {
        let name = &data.name;
        let is_below =
            |it: &Data| it.kind == Kind::Machine && it.is_replicated() && is_within(&it.name, name);
        let holders = self.holders(name);
        let lacking = self.nodes(|found| found.is_some_and(|it| !it.occupied.contains_key(name)));
        let is_uneven = lacking.iter().any(|it| self.situation.eligible.contains(it));

        if data.is_written {
            self.ask(Topic::Unreplicable, "", name);
        } else if self.proposed.data.values().any(is_below) {
            self.ask(Topic::Split, "", name);
        } else if data.kind == Kind::Machine && !holders.is_empty() && is_uneven {
            self.ask(Topic::Uneven, &self.list(&holders), name);
        }
    }

    /// Checks that each service still finds what it has written.
    fn check_earlier_data(&mut self, key: &str, data: &Data, next: &Stack) {
        let proposed = self.proposed;
        let is_mounted = proposed.covering(key).is_some();
        // While it is the machine's, the services write there, and the volume's copy is outdated.
        let is_superseded = proposed.data.contains_key(&format!("machine:{}", data.name));
        let is_findable = matches!(data.kind, Kind::Volume | Kind::External | Kind::Machine);
        let has_room = self.plan.data.len() < MAX_ENTRIES;
        if data.is_replicated() && is_findable && !is_mounted && !is_superseded && has_room {
            self.plan.data.insert(key.into(), Data { mounts: BTreeSet::new(), ..data.clone() });
        }
        if !data.is_written || data.mounts.is_empty() || self.is_given_up(&data.name) {
            return;
        }
        if data.is_replicated() && !is_mounted {
            return self.ask(Topic::LeftBehind, "", &data.name);
        }

        for mount in data.mounts.iter().filter(|it| next.services.contains_key(service_of(it))) {
            let has_data = match proposed.resolve(mount) {
                Some((found, _)) if found == key => true,
                // Its first contents are checked above.
                Some((_, it)) if data.kind == Kind::Machine && !data.is_replicated() => {
                    it.kind == Kind::Machine && is_within(&data.name, &it.name)
                }
                _ => false,
            };
            if !has_data && !self.is_given_up(mount) {
                self.ask(Topic::Displaced, "", mount);
            }
        }

        for mount in data.mounts.iter().filter(|it| !next.services.contains_key(service_of(it))) {
            if self.is_renamed_with_other_data(key, mount) && !self.is_given_up(mount) {
                self.ask(Topic::Displaced, "", mount);
            }
        }
    }

    /// Returns whether new services mount the target of a removed service's `mount`, and none has its data there.
    fn is_renamed_with_other_data(&self, key: &str, mount: &str) -> bool {
        let target = &mount[service_of(mount).len()..];
        let is_new = |service: &str| {
            self.situation.current.is_some_and(|it| !it.services.contains_key(service))
        };
        let is_successor = |it: &String| it.strip_suffix(target).is_some_and(is_new);
        let found = self.proposed.data.iter().filter(|(_, it)| it.mounts.iter().any(is_successor));
        let keys: Vec<&str> = found.map(|(key, _)| key.as_str()).collect();
        !keys.is_empty() && !keys.contains(&key)
    }

    /// A node may have pulled a tag again. An image that no registry has is one that the user has built.
    fn check_images(&mut self, next: &Stack) {
        let Some(current) = self.situation.current else { return };
        let proposed = self.proposed;
        for (name, service) in
            next.services.iter().filter(|(name, it)| it.keeps_image && proposed.has_data(name))
        {
            let Some(earlier) = current.services.get(name).map(|it| &it.image) else { continue };
            let is_pulled = |it: &str| image::is_pinned(it) && image::pinned_id(it).is_none();
            if !self.situation.answers.pulls
                && image::unpinned(earlier) == image::unpinned(&service.image)
                && *earlier != service.image
                && is_pulled(earlier)
                && is_pulled(&service.image)
            {
                self.ask(Topic::Upgrade, "", name);
            }
        }
    }

    /// The ports in a project's first file are meant, apart from those of databases.
    fn check_ports(&mut self) {
        let Answers { publish, takes_over, .. } = self.situation.answers;
        let mut opened = BTreeMap::<&str, Vec<&str>>::new();
        for (number, port) in &self.proposed.ports {
            let is_new = match self.remembered {
                Some(plan) => plan.ports.get(number).is_none_or(|it| it.target != port.target),
                None => DATABASE_PORTS.contains(&port.target) && !takes_over,
            };
            if is_new && !publish.contains(&port.service) {
                opened.entry(&port.service).or_default().push(number);
            }
        }
        if !opened.is_empty() {
            let ports = opened.values().flatten().take(MAX_LISTED_PORTS);
            let ports = ports.copied().collect::<Vec<_>>().join(", ");
            let services = opened.into_keys().map(String::from).collect();
            self.questions.push(Question::new(Topic::Public, services, ports));
        }
    }

    fn check_variables(&mut self) {
        for (name, now) in &self.proposed.variables {
            let earlier = self.remembered.and_then(|it| it.variables.get(name));
            match (earlier, now) {
                _ if self.situation.answers.without.contains(name) => {}
                (Some(Variable::Empty), Variable::Empty) => {}
                (_, Variable::Empty) => self.ask(Topic::EmptyVariable, "", name),
                (Some(Variable::Set), Variable::Default) => self.ask(Topic::LostVariable, "", name),
                _ => {}
            }
        }
    }
}
