//! The clusters that this user operates from here, and `quorate context`.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::{env, fs};

use clap::Subcommand;
use quorate_control::protocol::Failure;
use quorate_core::apps::values::Name;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::ssh::Destination;
use crate::cli::output::{Output, check_written};

/// The data directory of the packaged units.
pub(in crate::cli) const SERVER_DATA: &str = "/var/lib/quorate";
/// The file in a project, or above it, that names its context.
const PROJECT_FILE: &str = ".quorate-context";
const CONTEXT_VARIABLE: &str = "QUORATE_CONTEXT";
pub(in crate::cli) const SERVERS_VARIABLE: &str = "QUORATE_SERVER";

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum ContextCommand {
    /// List the contexts; `*` marks the one that commands use here
    List,
    /// Save the servers of a cluster that is already running as a context
    Add {
        /// The context's name
        name: Name,
        /// The servers, as `ssh` takes them
        #[arg(value_name = "DESTINATION", required = true)]
        destinations: Vec<Destination>,
        /// The nodes' data directory
        #[arg(long, value_name = "DIR", default_value = SERVER_DATA)]
        node_data: String,
    },
    /// Choose the context that commands use by default
    Use {
        /// The context's name
        #[arg(required_unless_present = "none")]
        name: Option<Name>,
        /// Use this machine's own node again
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Forget a context; its servers keep running
    Remove {
        /// The context's name
        name: Name,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::cli) struct Context {
    /// The nodes' data directory.
    pub(in crate::cli) data: String,
    pub(in crate::cli) servers: Vec<Server>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::cli) struct Server {
    pub(in crate::cli) ssh: Destination,
    /// Its node's ID, by which it can be removed after it has died.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::cli) node: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::cli) struct Contexts {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::cli) current: Option<Name>,
    #[serde(default)]
    pub(in crate::cli) context: BTreeMap<Name, Context>,
}

/// The servers that a command is for.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Target {
    /// The context's name, or the servers' if there is none.
    pub(in crate::cli) name: String,
    pub(in crate::cli) context: Context,
}

impl Context {
    pub(in crate::cli) fn of(data: &str, destinations: Vec<Destination>) -> Context {
        let servers = destinations.into_iter().map(|ssh| Server { ssh, node: None });
        Context { data: data.to_owned(), servers: servers.collect() }
    }

    /// Finds a server by its destination, or by the host in that.
    pub(in crate::cli) fn server(&self, wanted: &Destination) -> Option<&Server> {
        let mut all = self.servers.iter();
        all.clone()
            .find(|it| it.ssh == *wanted)
            .or_else(|| all.find(|it| it.ssh.host() == wanted.to_string()))
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|it| !it.is_empty())
}

fn path() -> Option<PathBuf> {
    let base = variable("XDG_CONFIG_HOME").map(PathBuf::from).filter(|it| it.is_absolute());
    Some(
        base.or_else(|| Some(Path::new(&variable("HOME")?).join(".config")))?
            .join("quorate/contexts.toml"),
    )
}

/// Returns `None` if there is no such file. One that this user cannot look for is not theirs.
fn read(path: &Path) -> Result<Option<String>, Failure> {
    let text = path.exists().then(|| fs::read_to_string(path)).transpose();
    text.map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))
}

impl Contexts {
    pub(in crate::cli) fn load() -> Result<Contexts, Failure> {
        let Some(path) = path() else { return Ok(Contexts::default()) };
        toml::from_str(&read(&path)?.unwrap_or_default())
            .map_err(|error| Failure::usage(format!("{}: {}", path.display(), error.message())))
    }

    /// Changes the file. It is read again, since another command may have run meanwhile.
    pub(in crate::cli) fn update(change: impl FnOnce(&mut Contexts)) -> Result<(), Failure> {
        let path =
            path().ok_or_else(|| Failure::usage("HOME is not set, so contexts cannot be saved"))?;
        let mut all = Contexts::load()?;
        change(&mut all);
        let write = || {
            let directory = path.parent().expect("it is in a directory");
            fs::create_dir_all(directory)?;
            let mut file = tempfile::NamedTempFile::new_in(directory)?;
            file.write_all(toml::to_string(&all).map_err(io::Error::other)?.as_bytes())?;
            file.as_file().sync_all()?;
            file.persist(&path).map(drop).map_err(|it| it.error)
        };
        write()
            .map_err(|error| Failure::storage(format!("cannot write {}: {error}", path.display())))
    }

    /// Returns the name in `flag`, the variable, the project's file or this one, in that order.
    pub(in crate::cli) fn chosen(&self, flag: Option<&Name>) -> Result<Option<Name>, Failure> {
        let parse = |text: &str, source: &str| {
            let text = text.trim_start_matches('\u{feff}').trim();
            text.parse().map(Some).map_err(|why| Failure::usage(format!("{source}: {why}")))
        };
        if flag.is_some() {
            return Ok(flag.cloned());
        }
        if let Some(text) = variable(CONTEXT_VARIABLE) {
            return parse(&text, CONTEXT_VARIABLE);
        }
        for directory in env::current_dir().iter().flat_map(|it| it.ancestors()) {
            let file = directory.join(PROJECT_FILE);
            if let Some(text) = read(&file)? {
                return parse(&text, &file.to_string_lossy());
            }
        }
        Ok(self.current.clone())
    }

    pub(in crate::cli) fn get(&self, name: &Name) -> Result<&Context, Failure> {
        self.context.get(name).ok_or_else(|| {
            Failure::not_found(format!(
                "there is no context `{name}`: `quorate context add {name} DESTINATION…` saves one"
            ))
        })
    }
}

/// Returns the servers for a command with these flags, or `None` if it is for this machine.
pub(in crate::cli) fn select(
    context: Option<&Name>,
    server: Option<&Destination>,
) -> Result<Option<Target>, Failure> {
    let listed = variable(SERVERS_VARIABLE).filter(|_| context.is_none() && server.is_none());
    if let Some(list) = listed {
        let all: Result<Vec<Destination>, _> =
            list.split(',').map(|it| it.trim().parse()).collect();
        let all = all.map_err(|why| Failure::usage(format!("{SERVERS_VARIABLE}: {why}")))?;
        return Ok(Some(Target { name: list, context: Context::of(SERVER_DATA, all) }));
    }
    let contexts = Contexts::load()?;
    let chosen = contexts.chosen(context)?;
    let found = chosen.as_ref().map(|it| contexts.get(it)).transpose()?;
    let target =
        chosen.zip(found).map(|(name, it)| Target { name: name.to_string(), context: it.clone() });
    let Some(server) = server else { return Ok(target) };
    let only = target.and_then(|mut target| {
        target.context.servers = vec![target.context.server(server)?.clone()];
        Some(target)
    });
    let alone = Target {
        name: server.to_string(),
        context: Context::of(SERVER_DATA, vec![server.clone()]),
    };
    Ok(Some(only.unwrap_or(alone)))
}

pub(in crate::cli) fn run(command: ContextCommand, out: &mut Output) -> Result<(), Failure> {
    let contexts = Contexts::load()?;
    match command {
        ContextCommand::List => list(&contexts, out),
        ContextCommand::Add { name, .. } if contexts.context.contains_key(&name) => {
            Err(Failure::refused(format!(
                "the context `{name}` exists: remove it first, or choose another name"
            )))
        }
        ContextCommand::Add { name, destinations, node_data } => Contexts::update(|all| {
            drop(all.context.insert(name, Context::of(&node_data, destinations)));
        }),
        ContextCommand::Use { name, .. } => {
            name.as_ref().map(|it| contexts.get(it)).transpose()?;
            Contexts::update(|all| all.current = name)
        }
        ContextCommand::Remove { name } => {
            contexts.get(&name)?;
            Contexts::update(|all| {
                all.context.remove(&name);
                all.current.take_if(|it| *it == name);
            })
        }
    }
}

fn list(contexts: &Contexts, out: &mut Output) -> Result<(), Failure> {
    let chosen = contexts.chosen(None)?;
    for (name, Context { servers, .. }) in &contexts.context {
        let is_current = chosen.as_ref() == Some(name);
        let servers: Vec<String> = servers.iter().map(|it| it.ssh.to_string()).collect();
        check_written(if out.is_json() {
            let document = json!({ "name": name, "current": is_current, "servers": servers });
            writeln!(out, "{document}")
        } else {
            let mark = if is_current { "* " } else { "  " };
            out.row(&[(mark, 0), (name.as_str(), 16)], &format!(" {}", servers.join(" ")))
        })?;
    }
    out.finish()
}
