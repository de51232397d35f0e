//! What only the user can decide about a deploy, and the options that answer it.

use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::stack::path::ancestors;

/// Number of subjects that a question's text lists. Its answers cover all of them.
const MAX_LISTED: usize = 8;

/// One decision, about one or more subjects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// What it is about.
    pub topic: Topic,
    /// The volumes, paths, services or variables.
    pub subjects: Vec<String>,
    /// Further information, whose meaning depends on the topic.
    pub detail: String,
}

/// The kinds of [`Question`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// The project has run under plain Compose. The detail has the nodes.
    Original,
    /// A node has data in a volume or at a path that is new to the stack. The detail has the nodes.
    Existing,
    /// The same, but that cannot be copied from where the stack runs. The detail has the nodes.
    Elsewhere,
    /// The same, but the stack already has data below that path.
    Above,
    /// A new path is on a file system of its own.
    OwnDisk,
    /// A node that may have data cannot be asked. The detail has the nodes.
    Unknown,
    /// Another stack, which the detail names, has the data.
    OtherStack,
    /// No node has data in an external volume.
    External,
    /// A service can write to something that cannot be replicated.
    Unreplicable,
    /// Only the nodes in the detail have files at a path that services read.
    Uneven,
    /// Services read a path of the machine, below which others write to the volume.
    Split,
    /// No service mounts the data any longer.
    LeftBehind,
    /// A service would find other data, or none, at these mounts.
    Displaced,
    /// Services with data would get another image of the same name.
    Upgrade,
    /// Services would be open to other networks. The detail has the ports.
    Public,
    /// Variables have neither a value nor a default.
    EmptyVariable,
    /// Variables have lost their values, so that the defaults would apply.
    LostVariable,
    /// A file has other values than the cluster, and comes from a new checkout. The detail has their names.
    OtherValues,
    /// Compose would add an override file by itself. The subjects are both files.
    Override,
    /// The site's service is not obvious. The subjects are the candidates.
    Site,
    /// The project's directory has databases where services can write.
    Database,
    /// The project's directory has paths there that cannot be read.
    Unreadable,
    /// Both the user and a service have changed these files.
    ChangedFile,
    /// These files would replace those that only another checkout has.
    OtherCheckout,
    /// Files that a deploy has delivered are missing, and may not have been deleted on purpose.
    MissingFile,
    /// A definition no longer replicates these paths.
    Dropped,
    /// A definition replicates these paths again, whose replicas may be outdated.
    Resumed,
    /// The program has written into the artifact that a definition replaces. The detail has a file.
    InArtifact,
}

/// An option of `quorate deploy` that answers a question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// `--take-over`.
    TakeOver,
    /// `--replicate`.
    Replicate,
    /// `--exclude`.
    Exclude,
    /// `--without`.
    Without,
    /// `--pull`.
    Pull,
    /// `--publish`.
    Publish,
    /// `--overwrite`.
    Overwrite,
    /// `--keep`.
    Keep,
    /// `--web`.
    Web,
    /// The Compose files as arguments.
    Files,
}

/// One way to answer a question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The option.
    pub answer: Answer,
    /// Its values.
    pub values: Vec<String>,
    /// What then happens.
    pub effect: &'static str,
}

impl Question {
    /// Adds a subject to the question in `all` that has this topic and detail, or to a new one.
    pub fn add(all: &mut Vec<Question>, topic: Topic, detail: &str, subject: String) {
        match all.iter_mut().find(|it| it.topic == topic && it.detail == detail) {
            Some(known) if known.subjects.last() == Some(&subject) => {}
            Some(known) => known.subjects.push(subject),
            None => all.push(Question::new(topic, vec![subject], detail.into())),
        }
    }

    /// Creates a question.
    #[must_use]
    pub fn new(topic: Topic, subjects: Vec<String>, detail: String) -> Question {
        assert!(!subjects.is_empty(), "a question has a subject");
        Question { topic, subjects, detail }
    }

    /// Returns the text of a refusal that names the answers to all of these.
    #[must_use]
    pub fn refusal(all: &[Question]) -> String {
        let with_choices = |question: &Question| {
            let choices: Vec<String> = question.choices().iter().map(Choice::describe).collect();
            format!("{question} ({})", choices.join("; "))
        };
        all.iter().map(with_choices).collect::<Vec<_>>().join(". Also, ")
    }

    /// Returns the ways to answer it.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "one arm for each topic")]
    pub fn choices(&self) -> Vec<Choice> {
        use Answer::{
            Exclude, Files, Keep, Overwrite, Publish, Pull, Replicate, TakeOver, Web, Without,
        };

        let with =
            |answer, values: &[String], effect| Choice { answer, values: values.into(), effect };
        let all = |answer, effect| with(answer, &self.subjects, effect);
        let files = |answer, effect| with(answer, &covering(&self.subjects), effect);
        let copy = all(Replicate, "begins with a copy of it, which is replicated");
        let exclude = all(Exclude, "uses each machine's own, which does not fail over");
        let empty = all(Without, "begins without that data, and deletes nothing");
        match self.topic {
            Topic::Original => vec![
                with(
                    TakeOver,
                    &[],
                    "moves the project in with its data, if you run it on that node",
                ),
                empty,
            ],
            Topic::Existing => vec![copy, exclude, empty],
            Topic::Elsewhere | Topic::Above | Topic::Unknown => vec![exclude, empty],
            Topic::External => vec![
                all(Without, "creates it empty, and replicates it"),
                all(
                    Exclude,
                    "uses each machine's own, which you must create, and which does not fail over",
                ),
            ],
            Topic::OtherStack => {
                vec![all(Without, "gives this stack a separate one, which begins empty")]
            }
            Topic::OwnDisk => {
                vec![all(Replicate, "puts the data in the stack's replicated volume"), exclude]
            }
            Topic::Unreplicable => vec![exclude],
            Topic::Uneven | Topic::Split => vec![copy, exclude],
            Topic::Resumed => {
                vec![all(Without, "continues with the replicas' data, and deletes nothing")]
            }
            Topic::LeftBehind | Topic::Displaced | Topic::Dropped => {
                vec![all(Without, "continues without that data, and deletes nothing")]
            }
            Topic::InArtifact => {
                vec![all(Without, "continues without such files, which that node quarantines")]
            }
            Topic::Upgrade => vec![with(Pull, &[], "upgrades it")],
            Topic::Public => vec![all(Publish, "opens it")],
            Topic::EmptyVariable => vec![all(Without, "leaves it empty")],
            Topic::LostVariable => vec![all(Without, "continues without that value")],
            Topic::OtherValues => {
                vec![all(Keep, "keeps the cluster's values"), all(Overwrite, "uses the file's")]
            }
            Topic::Override => vec![
                with(Files, &self.subjects[..1], "leaves the override file out"),
                all(Files, "uses both"),
            ],
            Topic::Site => self.subjects.chunks(1).map(|it| with(Web, it, "")).collect(),
            Topic::Database => vec![
                all(Keep, "never uploads it, so the stack has its own"),
                all(Overwrite, "uploads it once, in place of the stack's, of which a copy is kept"),
            ],
            Topic::Unreadable => vec![all(Keep, "never uploads it, so the stack has its own")],
            Topic::ChangedFile => vec![
                files(Keep, "keeps the service's, and leaves it alone from now on"),
                files(Overwrite, "uses yours from now on, and keeps a copy of the service's"),
            ],
            Topic::OtherCheckout => vec![
                files(Keep, "keeps the stack's, and leaves it alone from now on"),
                files(Overwrite, "uses yours, and any checkout's from now on"),
            ],
            Topic::MissingFile => vec![
                files(Keep, "keeps it, and leaves it alone from now on"),
                files(Overwrite, "removes it, and keeps a copy"),
            ],
        }
    }
}

/// Returns few paths that cover many: their directories, as deep as possible.
fn covering(paths: &[String]) -> Vec<String> {
    let cut = |depth: usize| {
        let all = paths.iter().map(|it| String::from(ancestors(it).nth(depth).unwrap_or(it)));
        let mut all: Vec<String> = all.collect();
        all.sort();
        all.dedup();
        all
    };
    let deepest = paths.iter().map(|it| ancestors(it).count()).max().unwrap_or(0);
    (1..=deepest).rev().map(cut).find(|it| it.len() <= MAX_LISTED).unwrap_or_else(|| cut(1))
}

impl fmt::Display for Question {
    #[expect(clippy::too_many_lines, reason = "one arm for each topic")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Question { topic, subjects, detail } = self;
        let mut all = format!("`{}`", subjects[..subjects.len().min(MAX_LISTED)].join("`, `"));
        if let Some(more @ 1..) = subjects.len().checked_sub(MAX_LISTED) {
            all = format!("{all} and {more} more");
        }
        f.write_str(&match topic {
            Topic::Original => format!(
                "the project {all} has run under plain Compose on {detail}, and the stack would begin without its data"
            ),
            Topic::Existing => format!("there is already data in {all} on {detail}"),
            Topic::Elsewhere => format!(
                "there is already data in {all} on {detail}, and only the node that runs the stack can copy it. \
                 Run the command on the node whose data counts, after `quorate app move` if the stack runs"
            ),
            Topic::Above => format!(
                "there is data in {all} on {detail}, which cannot be mixed with what the stack already has below that path"
            ),
            Topic::OwnDisk => format!("{detail} has a separate file system for {all}"),
            Topic::Unknown => format!(
                "{detail} cannot be asked whether it has data in {all}: try again when it is back"
            ),
            Topic::OtherStack => {
                format!("the stack `{detail}` has the data of {all}, and two stacks cannot share data")
            }
            Topic::External => format!("no node has data in the external volume {all}"),
            Topic::Unreplicable => format!(
                "a service writes to {all}, which cannot be replicated, because it is a volume with a driver or \
                 a device, or an anonymous one of several containers. Use a plain named volume"
            ),
            Topic::Uneven => {
                format!("only {detail} has files in {all}, so a failover would find none")
            }
            Topic::Split => format!(
                "a service reads {all} from the machine, and would miss what the stack writes below that path"
            ),
            Topic::LeftBehind => format!(
                "no service mounts {all} any longer, which has the stack's data. A renamed volume keeps it with \
                 the old one as its `name`. For a path, mount both once, and move the files with `quorate app exec`"
            ),
            Topic::Displaced => format!("the service would no longer find its data at {all}"),
            Topic::Upgrade => format!(
                "the service {all} has data, and would get another image of the same name, which may convert that for good"
            ),
            Topic::Public => format!(
                "the service {all} would be open to every network at {detail}. To keep it private, publish it on 127.0.0.1"
            ),
            Topic::EmptyVariable => format!(
                "the file uses {all} without a value: set it in `.env`, in the environment or with `quorate env set`"
            ),
            Topic::LostVariable => format!(
                "{all} has a value in the running version, and now is empty or has only the file's default: set it in `.env` \
                 or in the environment"
            ),
            Topic::OtherValues => format!(
                "{all} has other values than the cluster for {detail}, and has not been deployed from this directory"
            ),
            Topic::Override => format!(
                "Compose would read {all}, but an override file is often meant for development"
            ),
            Topic::Site => "which service is the site, and at which port of its container?".into(),
            Topic::Database => format!(
                "{all} is a database on this machine, in a directory that a service can write to"
            ),
            Topic::Unreadable => format!(
                "{all} cannot be read, and may be the data of a project that has run here. `--take-over` moves that in"
            ),
            Topic::ChangedFile => format!("both you and a service have changed {all}"),
            Topic::OtherCheckout => format!(
                "the stack has {all} from another checkout, which had not committed it, and yours differs"
            ),
            Topic::MissingFile => format!("an earlier deploy delivered {all}, which is missing from this directory"),
            Topic::Dropped => format!(
                "the application has data in {all}, which this definition no longer has under the same path and name"
            ),
            Topic::InArtifact => format!(
                "the program has written `{}` into its artifact, and the new version would not find it. To keep \
                 it, copy it first, and list its path in `files`, `database` or `volume`",
                detail.escape_debug()
            ),
            Topic::Resumed => format!(
                "the replicas have data for {all} from an earlier version, which may take the place of what was \
                 written there since"
            ),
        })
    }
}

impl Choice {
    /// Returns its arguments, and what they do.
    #[must_use]
    pub fn describe(&self) -> String {
        format!("`{self}` {}", self.effect).trim_end().into()
    }
}

impl fmt::Display for Choice {
    /// Writes the arguments, as a shell needs them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = |text: &String| {
            let is_plain = |it: char| it.is_alphanumeric() || "/._-:,+@".contains(it);
            match text.chars().all(is_plain) {
                true => text.clone(),
                false => format!("'{}'", text.replace('\'', "'\\''")),
            }
        };
        let option = match self.answer {
            Answer::TakeOver => return f.write_str("--take-over"),
            Answer::Pull => return f.write_str("--pull"),
            Answer::Files => {
                let files: Vec<String> = self.values.iter().map(quoted).collect();
                return write!(f, "quorate deploy {}", files.join(" "));
            }
            Answer::Replicate => "replicate",
            Answer::Exclude => "exclude",
            Answer::Without => "without",
            Answer::Publish => "publish",
            Answer::Overwrite => "overwrite",
            Answer::Keep => "keep",
            Answer::Web => "web",
        };
        write!(f, "--{option} {}", quoted(&self.values.join(",")))
    }
}
