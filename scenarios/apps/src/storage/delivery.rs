//! Histories of a stack: its user edits the project and answers at random, its service writes, its deploys fail
//! or crash, and it fails over. No byte that the service has written leaves its view, unless an answer has named it.

use std::collections::BTreeMap;

use quorate_core::apps::stack::Stack;
use quorate_core::apps::stack::delivery::{
    DIRECTORY, Delivered, Delivery, Entry, REPLACED, Record, Source,
};
use quorate_core::apps::stack::path::{ancestors, below, is_within};
use quorate_core::apps::stack::plan::{
    Answer, Answers, Choice, Found, Question, Situation, Topic, review,
};
use quorate_core::machine::NodeId;
use quorate_sim::{Rng, ensure};

use self::project::{APP, NAMES, Project, SOURCES, TARGETS, place_of};
use self::volume::{Disk, Files};
use super::crash::{Crash, Lifetime};
use crate::fuzz::Mark;

mod checkouts;
mod project;
mod site;
mod volume;

const NODES: [NodeId; 2] = [NodeId([1; 32]), NodeId([2; 32])];
/// A user who is asked more often than this in one deploy is caught in a circle.
const MAX_ROUNDS: usize = 12;

#[derive(Clone, Debug)]
struct Deployed {
    project: Project,
    stack: Stack,
}

#[derive(Debug)]
struct World {
    /// The user's directory.
    project: Project,
    /// The versions that have worked, the current one last. Before the first, plain Compose runs the project.
    versions: Vec<Deployed>,
    volume: Disk,
    /// The deploy that has last copied each place.
    copies: BTreeMap<String, u64>,
    /// Each machine's files, below the name of their volume or path.
    machines: [Files; 2],
    primary: usize,
    deploys: u64,
    /// What the service has written, by the path at which it must find that.
    written: Files,
}

impl World {
    /// Returns the files in which the service of `project` has a path, and its key there.
    fn locate(&mut self, project: &Project, path: &str) -> Option<(&mut Files, String)> {
        if let Some(rest) = below(path, "/app") {
            return Some((&mut self.volume.files, format!("{APP}{rest}")));
        }
        let mut mounts = TARGETS.iter().zip(project.sources);
        let (source, rest) =
            mounts.find_map(|(target, source)| Some((source?, below(path, target)?)))?;
        Some(match project.is_excluded(source) {
            // The engine's volume of a stack is not the one of plain Compose.
            true if !source.starts_with('/') => {
                (&mut self.machines[self.primary], format!("own-{source}{rest}"))
            }
            true => (&mut self.machines[self.primary], format!("{source}{rest}")),
            false => (&mut self.volume.files, place_of(source) + rest),
        })
    }

    /// Lets the service write a file, and returns its path and its contents.
    fn write(&mut self, project: &Project, rng: &mut Rng) -> Option<(String, String)> {
        let path = format!("{}{}", rng.any(&["/app", TARGETS[0], TARGETS[1]]), rng.any(&NAMES));
        let (files, key) = self.locate(project, &path)?;
        let is_blocked = ancestors(&key).any(|it| files.get(it).is_some_and(|it| it != DIRECTORY));
        if is_blocked || files.get(&key).is_some_and(|it| it == DIRECTORY) {
            return None;
        }
        let contents = format!("data {}", rng.next_u64());
        files.extend(ancestors(&key).skip(1).map(|it| (it.to_owned(), DIRECTORY.to_owned())));
        files.insert(key, contents.clone());
        Some((path, contents))
    }

    /// Runs the project under plain Compose on the first machine.
    fn run_original(&mut self, rng: &mut Rng) {
        for (target, source) in TARGETS.iter().zip(self.project.sources) {
            let contents = format!("original {}", rng.next_u64());
            let Some(source) = source.filter(|it| !self.project.is_excluded(it)) else { continue };
            self.machines[0].insert(format!("{source}/a"), contents.clone());
            self.written.insert(format!("{target}/a"), contents);
        }
    }

    /// Gives up the bytes that an answer names, in the current version or in the next.
    fn release(&mut self, name: &str) {
        let projects =
            self.versions.last().map(|it| &it.project).into_iter().chain([&self.project]);
        let mounts = projects.flat_map(|it| TARGETS.iter().zip(it.sources));
        let named = mounts.filter(|(target, source)| {
            name == "shop" || *source == Some(name) || name.strip_prefix("web:") == Some(**target)
        });
        let targets: Vec<&str> = named.map(|(target, _)| *target).collect();
        self.written.retain(|path, _| targets.iter().all(|it| !is_within(path, it)));
    }

    fn answer(&mut self, question: &Question, answers: &mut Answers, rng: &mut Rng) {
        let Choice { answer, values, .. } = rng.any(&question.choices());
        match answer {
            Answer::TakeOver => answers.takes_over = true,
            Answer::Replicate => answers.replicate.extend(values),
            Answer::Keep => self.project.kept.extend(values),
            Answer::Overwrite => self.project.overwritten.extend(values),
            Answer::Exclude | Answer::Without => {
                values.iter().for_each(|it| self.release(it));
                let list = if answer == Answer::Exclude {
                    &mut self.project.excluded
                } else {
                    &mut answers.without
                };
                list.extend(values);
            }
            other => unreachable!("nothing here is answered by {other:?}"),
        }
    }

    fn propose(&mut self, answers: &Answers) -> Result<Stack, Vec<Question>> {
        let survey = |files: &Files| {
            let has_data = |source: &&str| files.keys().any(|it| is_within(it, source));
            let occupied = SOURCES.into_iter().filter(has_data).map(|it| (it.into(), it.into()));
            (String::new(), Some(Found { occupied: occupied.collect(), ..Found::default() }))
        };
        let current = self.versions.last().map(|it| &it.stack);
        let situation = Situation {
            current,
            was_removed: false,
            nodes: &NODES.into_iter().zip(self.machines.iter().map(survey)).collect(),
            eligible: &NODES,
            runs_on: current.map(|_| NODES[self.primary]),
            here: NODES[0],
            others: &[],
            deploy: self.deploys,
            answers,
        };
        let mut stack = self.project.stack();
        stack.plan = Some(review(&situation, &stack)?);

        self.volume.ignored.clone_from(&self.project.kept);
        let version = self.project.version(true);
        let delivery = Delivery::new(&version, self.volume.record.clone(), &self.volume);
        let questions = delivery.expect("reading does not crash").questions(str::to_owned);
        if questions.is_empty() { Ok(stack) } else { Err(questions) }
    }

    /// Copies a machine's files into a place, as a take-over or a first copy does.
    fn copy(&mut self, source: &str) {
        let files = self.machines[self.primary].iter();
        let files =
            files.filter_map(|(path, it)| Some((below(path, source)?.to_owned(), it.clone())));
        let files: Files = files.collect();
        if !files.is_empty() {
            let outdated = self.volume.take(&place_of(source));
            self.volume.put(&format!("{REPLACED}/before-{}", self.deploys), outdated);
            self.volume.put(&place_of(source), files);
        }
    }

    fn start(&mut self, next: &Deployed, deploy: Option<u64>, mark: Mark<'_>) -> Result<(), Crash> {
        for (place, data) in next.stack.plan.iter().flat_map(|it| it.mounted()) {
            let has_place = self.volume.files.contains_key(place);
            let made_by = self.copies.get(place).copied();
            if let Some(copy) =
                data.copy.as_ref().filter(|it| it.is_due(has_place, made_by, deploy))
            {
                self.volume.lifetime.step()?;
                copy.node.inspect(|it| {
                    assert_eq!(it.0, NODES[self.primary], "it starts near its files");
                });
                copy.node.inspect(|_| mark("copied"));
                self.copy(&copy.path);
                self.copies.insert(place.clone(), copy.deploy);
            }
            if data.is_replicated() && place != APP {
                self.volume.files.insert(place.clone(), DIRECTORY.into());
            }
        }

        let version = next.project.version(deploy.is_some());
        self.volume.ignored.clone_from(&next.project.kept);
        let is_overwritten = |path: &str| {
            let key = below(path, "/app").map(|it| format!("{APP}{it}"));
            key.is_some_and(|key| version.overwritten.iter().any(|it| is_within(&key, it)))
        };
        let named: Files = self.written.extract_if(.., |path, _| is_overwritten(path)).collect();
        let mut result = Ok(());
        if !self.volume.record.has(&version.id) {
            let delivery = Delivery::new(&version, self.volume.record.clone(), &self.volume)?;
            result = delivery.perform(&mut self.volume);
        }

        for (path, contents) in named {
            let key = self.volume.files.iter().find(|(_, it)| **it == contents).map(|(key, _)| key);
            match key
                .expect("a copy is kept of each file that is overwritten")
                .starts_with(REPLACED)
            {
                true => mark("set aside"),
                false => drop(self.written.insert(path, contents)),
            }
        }
        result
    }

    fn deploy(&mut self, rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
        self.deploys += 1;
        let mut answers = Answers::default();
        let mut rounds = 0;
        let stack = loop {
            let questions = match self.propose(&answers) {
                Ok(stack) => break stack,
                Err(questions) => questions,
            };
            rounds += 1;
            ensure(
                rounds < MAX_ROUNDS,
                "an answer settles its question",
                "a deploy",
                Question::refusal(&questions),
            )?;
            questions
                .iter()
                .find(|it| it.topic == Topic::ChangedFile)
                .inspect(|_| mark("conflict"));
            questions.iter().for_each(|it| self.answer(it, &mut answers, rng));
        };

        let next = Deployed { project: self.project.clone(), stack };
        if answers.takes_over {
            mark("taken over");
            let sources = next.project.sources.into_iter().flatten();
            sources.filter(|it| !next.project.is_excluded(it)).for_each(|it| self.copy(it));
        }
        self.volume.lifetime = Lifetime::draw(rng, 8);
        let has_crashed = self.start(&next, Some(self.deploys), mark).is_err();
        self.volume.lifetime = Lifetime::UNLIMITED;

        let Some(previous) = self.versions.last().filter(|_| rng.one_in(3)).cloned() else {
            if has_crashed {
                self.start(&next, Some(self.deploys), mark).expect("it does not crash again");
            }
            self.versions.push(next);
            return self.check_delivered();
        };
        mark("failed");
        // What the new version writes in a mount of its own goes with it.
        if !has_crashed && let Some((path, contents)) = self.write(&next.project, rng) {
            let found =
                self.locate(&previous.project, &path).and_then(|(files, key)| files.get(&key));
            if found == Some(&contents) {
                self.written.insert(path, contents);
            } else {
                self.forget_overwritten(&previous.project);
            }
        }
        self.start(&previous, None, mark).expect("it does not crash again");
        Ok(())
    }

    /// A service that has another mount for the same data may have replaced its own bytes.
    fn forget_overwritten(&mut self, project: &Project) {
        for (path, contents) in self.written.clone() {
            let found = self.locate(project, &path).and_then(|(files, key)| files.get(&key));
            if found.is_some_and(|it| *it != contents) && !is_within(&path, "/app") {
                self.written.remove(&path);
            }
        }
    }

    /// Checks that the volume has each file of the project, unless the service or the user has claimed it.
    fn check_delivered(&self) -> Result<(), String> {
        for (name, contents) in &self.project.files {
            let path = format!("{APP}{name}");
            let is_claimed = |(key, it): (&String, &String)| {
                it.starts_with("data") && (is_within(key, &path) || is_within(&path, key))
            };
            let is_kept = self.project.kept.iter().any(|it| is_within(&path, it));
            let has_it = self.volume.files.get(&path) == Some(contents);
            let holds = has_it || is_kept || self.volume.files.iter().any(is_claimed);
            ensure(holds, "a deploy brings its files", &path, self.describe())?;
        }
        Ok(())
    }

    fn roll_back(&mut self, rng: &mut Rng, mark: Mark<'_>) {
        let target = rng.any(&self.versions);
        let current = &self.versions[self.versions.len() - 1];
        if current.stack.plan.iter().any(|it| it.displaced_by(&target.stack).is_some()) {
            return;
        }
        // The user has asked for a version without that mount.
        let unmounted = TARGETS.iter().zip(target.project.sources).filter(|(_, it)| it.is_none());
        unmounted.for_each(|(it, _)| self.written.retain(|path, _| !is_within(path, it)));
        self.start(&target, None, mark).expect("it does not crash");
        self.versions.push(target);
    }

    /// Leaves the record with as little as that of 0.3.0 had.
    fn migrate_record(&mut self, running: &Project) {
        let version = running.version(false);
        let files = version
            .files
            .into_iter()
            .filter(|(path, it)| self.volume.files.get(path) == Some(&it.contents));
        let of_any_directory =
            |it| Delivered::new(Entry { source: Source::Directory(String::new()), ..it }, 0);
        let files = files.map(|(path, entry)| (path, of_any_directory(entry)));
        self.volume.record = Record::of_version(&version.id, files.collect());
    }

    fn describe(&self) -> String {
        let latest: Vec<&Project> =
            self.versions.iter().rev().take(3).map(|it| &it.project).collect();
        format!("{:?}, with the versions {latest:?}, the latest first", self.volume.files)
    }

    fn check_view(&mut self, project: &Project) -> Result<(), String> {
        for (path, contents) in self.written.clone() {
            let found =
                self.locate(project, &path).and_then(|(files, key)| files.get(&key)).cloned();
            if found != Some(contents) {
                let promise = "no byte that a service has written leaves its view without an answer that names it";
                return ensure(false, promise, &path, self.describe());
            }
        }
        Ok(())
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    site::check(rng)?;
    site::check_origin(rng)?;
    checkouts::check_variables(rng)?;
    checkouts::check_names(rng)?;
    let mut world = World {
        project: Project { is_repository: rng.one_in(2), ..Project::default() },
        versions: Vec::new(),
        volume: Disk {
            files: Files::new(),
            record: Record::default(),
            ignored: Vec::new(),
            lifetime: Lifetime::UNLIMITED,
        },
        copies: BTreeMap::new(),
        machines: [Files::new(), Files::new()],
        primary: 0,
        deploys: 0,
        written: Files::new(),
    };
    (0..6).for_each(|_| world.project.edit(rng));
    if rng.one_in(2) {
        world.run_original(rng);
    }
    world.deploy(rng, mark)?;

    for _ in 0..30 {
        let running = world.versions[world.versions.len() - 1].project.clone();
        world.check_view(&running)?;
        match rng.below(12) {
            0..=4 => {
                let written = world.write(&running, rng);
                world.written.extend(written);
            }
            5 => {
                world.primary = 1 - world.primary;
                running.excluded.iter().for_each(|it| world.release(it));
            }
            6 if rng.one_in(4) => world.migrate_record(&running),
            6 => world.roll_back(rng, mark),
            _ => {
                (0..=rng.below(3)).for_each(|_| world.project.edit(rng));
                world.deploy(rng, mark)?;
            }
        }
    }
    Ok(())
}
