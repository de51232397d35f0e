//! Checks servers, gives each a node, and makes them the voters of one cluster.

use std::io;
use std::time::Duration;

use quorate_control::protocol::app::{AppAnswer, AppAsk};
use quorate_control::protocol::{Failure, Reply};
use quorate_control::session::Session;
use quorate_core::apps::stack::{SINGLE_COPY, Stack};
use quorate_core::apps::words::Name;
use quorate_core::hash::Hash;
use quorate_runtime_tokio::host::secret;
use serde_json::json;

use super::binary::{Binary, Staged};
use super::checks::{self, Peer, describe_package, missing_packages};
use super::machine::{Machine, in_parallel, retry};
use crate::cli::app_requests::{definition_of, wrap_request};
use crate::cli::consent::require_confirmation;
use crate::cli::output::note;
use crate::cli::remote::contexts::{Context, Contexts, SERVER_DATA, Server, Target};
use crate::cli::remote::link;
use crate::cli::remote::ssh::Destination;
use crate::cli::single_node::{has_copies, set_copies};

/// Time that a new node gets to become a voter, for which it copies the registry.
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);
/// Time that the new nodes get to be ready for an application.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Setup {
    /// The context's name.
    pub(super) name: Name,
    pub(super) binary: Binary,
    pub(super) needs_containers: bool,
    pub(super) yes: bool,
}

/// Servers that have passed their checks.
pub(super) struct Plan {
    members: Vec<Machine>,
    newcomers: Vec<Newcomer>,
}

struct Newcomer {
    machine: Machine,
    staged: Staged,
    /// The address at which the others reach it.
    address: Option<String>,
}

impl Setup {
    /// Changes nothing but the packages that the user agrees to. `leaving` is about to be removed.
    pub(super) fn check(
        &self,
        given: &[Destination],
        leaving: Option<&Destination>,
    ) -> Result<Plan, Failure> {
        let contexts = Contexts::load()?;
        let known = contexts.context.get(&self.name).map(|it| &it.servers[..]).unwrap_or_default();
        let mut problems = Vec::new();
        let staying = known.iter().map(|it| &it.ssh).filter(|it| Some(*it) != leaving);
        // A member that is down does not keep others from joining.
        let mut machines: Vec<Machine> = staying.filter_map(|it| Machine::probe(it).ok()).collect();
        machines.retain(|it| it.cluster_id().is_some() && known.iter().any(|old| is_same(old, it)));
        if machines.is_empty() && !known.is_empty() {
            return Err(Failure::unreachable(format!(
                "no server of the context `{}` has a running node: start one, or name a new cluster with `--context`",
                self.name
            )));
        }
        for ssh in given {
            if machines.iter().all(|it| it.ssh != *ssh) {
                machines.extend(Machine::probe(ssh).map_err(|it| problems.push(it.message)));
            }
        }
        let first = machines.iter().find(|it| it.cluster_id().is_some()).cloned();
        let cluster = first.as_ref().and_then(Machine::cluster_id);
        let (members, mut others): (Vec<_>, Vec<_>) =
            machines.into_iter().partition(|it| cluster.is_some() && it.cluster_id() == cluster);
        if let Some(Machine { ssh, .. }) =
            members.first().filter(|_| known.is_empty() && !others.is_empty())
        {
            problems.push(format!(
                "{ssh}: it is a server of another cluster. To add the others to that, first run this command with \
                 only {ssh}"
            ));
        }
        for machine in &others {
            problems.extend(checks::problems(
                machine,
                first.as_ref().and_then(|it| it.status["store"].as_str()),
            ));
            let listed = known.iter().find(|it| it.ssh == machine.ssh && Some(&it.ssh) != leaving);
            problems.extend(listed.filter(|it| !is_same(it, machine)).map(|Server { ssh, .. }| {
                format!("{ssh}: it has lost its node, which is still a member: run `quorate server replace {ssh} {ssh}`")
            }));
        }
        let newcomers = self.check_with_binary(&members, &others, &mut problems);
        self.provide_packages(&mut others, &mut problems);
        if problems.is_empty() {
            return Ok(Plan { members, newcomers });
        }
        let message = format!(
            "Quorate was not installed, because of these problems:\n  {}",
            problems.join("\n  ")
        );
        Err(Failure::refused(message).with("problems", problems))
    }

    fn check_with_binary(
        &self,
        members: &[Machine],
        others: &[Machine],
        problems: &mut Vec<String>,
    ) -> Vec<Newcomer> {
        others.iter().for_each(|it| {
            note(&format!("{}: uploading Quorate, and checking the server", it.ssh));
        });
        let mut newcomers = Vec::new();
        for (machine, staged) in others.iter().zip(in_parallel(others, |it| self.binary.stage(it)))
        {
            let staged = staged.map_err(|it| problems.push(it.message));
            newcomers.extend(staged.map(|staged| Newcomer {
                machine: machine.clone(),
                staged,
                address: None,
            }));
        }
        let new = newcomers.iter().map(|it| Peer {
            machine: &it.machine,
            binary: &it.staged.path,
            is_new: true,
        });
        let old = members.iter().map(|machine| Peer { machine, binary: "quorate", is_new: false });
        let addresses = checks::network(&new.chain(old).collect::<Vec<_>>(), problems);
        for (newcomer, address) in newcomers.iter_mut().zip(addresses) {
            newcomer.address = address;
        }
        newcomers
    }

    /// Offers to install what is missing, unless there are other problems.
    fn provide_packages(&self, machines: &mut [Machine], problems: &mut Vec<String>) {
        let missing = |machine: &Machine| missing_packages(machine, self.needs_containers);
        let describe = |machine: &Machine| {
            missing(machine).into_iter().map(describe_package).collect::<Vec<_>>().join(" and ")
        };
        let lacking: Vec<Machine> = machines
            .iter()
            .filter(|it| it.has("packages") && !missing(it).is_empty())
            .cloned()
            .collect();
        let list: Vec<String> =
            lacking.iter().map(|it| format!("{} lacks {}.", it.ssh, describe(it))).collect();
        let question =
            format!("{} Their distribution's packages will be installed.", list.join(" "));
        let installs = problems.is_empty()
            && !lacking.is_empty()
            && (self.yes || require_confirmation(&question).is_ok());
        let install = |machine: &Machine| {
            note(&format!("{}: installing {}", machine.ssh, describe(machine)));
            machine.ssh.run(include_str!("packages.sh"), &missing(machine), &mut io::empty())?;
            Machine::probe(&machine.ssh)
        };
        for result in in_parallel(if installs { &lacking } else { &[] }, install) {
            let Ok(now) = result.map_err(|it| problems.push(it.message)) else { continue };
            machines.iter_mut().filter(|it| it.ssh == now.ssh).for_each(|it| it.clone_from(&now));
        }
        for machine in machines.iter().filter(|it| !missing(it).is_empty()) {
            let remedy = match machine.has("packages") && !installs {
                true => "pass `--yes` to install its distribution's packages",
                false => "install that, for example from docs.docker.com/engine/install",
            };
            problems.push(format!(
                "{}: it lacks {}: {remedy}. With `--no-containers`, only e2fsprogs is needed",
                machine.ssh,
                describe(machine)
            ));
        }
    }

    pub(super) async fn perform(
        &self,
        Plan { mut members, newcomers }: Plan,
    ) -> Result<(), Failure> {
        members.iter().try_for_each(|it| self.save(it))?;
        let seats = members.first().and_then(|it| it.cluster["members"].as_array());
        if seats.is_some_and(|it| it.len() == 1) && !newcomers.is_empty() {
            self.mark_growth(true)?;
        }
        for newcomer in newcomers {
            let joined = add(&newcomer, &members).await.map_err(|it| Failure {
                message: format!("{it}. Run `quorate setup` again to continue"),
                ..it
            })?;
            self.save(&joined)?;
            note(&format!("{}: it is a voter of the cluster", joined.ssh));
            members.push(joined);
        }
        let name = &self.name;
        let context = Contexts::load()?.get(name)?.clone();
        let count = context.servers.len();
        if count > 1 {
            add_copies(Target { name: name.to_string(), context }).await?;
            self.mark_growth(false)?;
        }
        note(&match count {
            1 => format!(
                "the cluster `{name}` has one server, so nothing survives its loss: `quorate setup` adds more"
            ),
            2 => format!(
                "the cluster `{name}` has two servers, and stops if either fails: `quorate setup` adds a third"
            ),
            _ => format!(
                "the cluster `{name}` has {count} servers, and survives the loss of {}",
                (count - 1) / 2
            ),
        });
        note(&match Contexts::load()?.chosen(None)?.as_ref() == Some(name) {
            true => {
                "commands now use it. Next: `quorate deploy --host NAME` in your project".to_owned()
            }
            false => {
                format!("to use it, pass `--context {name}`, or run `quorate context use {name}`")
            }
        });
        Ok(())
    }

    fn mark_growth(&self, is_growing: bool) -> Result<(), Failure> {
        Contexts::update(|all| {
            all.context.get_mut(&self.name).into_iter().for_each(|it| it.is_growing = is_growing);
        })
    }

    fn save(&self, machine: &Machine) -> Result<(), Failure> {
        let server = Server { ssh: machine.ssh.clone(), node: machine.node().map(str::to_owned) };
        Contexts::update(|all| {
            if !all.context.contains_key(&self.name) {
                all.current.get_or_insert_with(|| self.name.clone());
            }
            let context = all
                .context
                .entry(self.name.clone())
                .or_insert_with(|| Context::of(SERVER_DATA, Vec::new()));
            match context
                .servers
                .iter_mut()
                .find(|it| it.ssh == server.ssh || it.node == server.node)
            {
                Some(known) => *known = server,
                None => context.servers.push(server),
            }
        })
    }
}

/// Returns whether a machine has the node that the context lists for it.
fn is_same(server: &Server, machine: &Machine) -> bool {
    server.ssh == machine.ssh && (server.node.is_none() || server.node.as_deref() == machine.node())
}

/// Starts a node that joins `members`, or else founds the cluster. Returns its machine once it votes.
async fn add(
    Newcomer { machine, staged, address }: &Newcomer,
    members: &[Machine],
) -> Result<Machine, Failure> {
    let mut settings = json!({ "ingress": true, "secret_file": "/etc/quorate/secret" });
    if let Some(address) = address {
        settings["advertise"] = json!(address);
    }
    if address.as_ref().is_some_and(|it| it.starts_with('[')) {
        settings["listen"] = json!("[::]:4470");
    }
    let secret = if let Some(inviter) = members.first() {
        settings["join"] = members.iter().map(|it| it.status["address"].clone()).collect();
        let create = ["--json", "join-token", "create", "--role", "voter", "--expires", "10m"];
        inviter.quorate(&create)?["token"].as_str().unwrap_or_default().to_owned()
    } else {
        // With `join`, the cluster can remove any member, so it outlives its founder.
        settings["join"] = json!([address.as_deref().unwrap_or("127.0.0.1:4470")]);
        settings["bootstrap"] = json!(1);
        Hash(secret()).to_string()
    };
    let settings = toml::to_string(&settings)
        .map_err(|it| Failure::failed(format!("a member has no address: {it}")))?;
    let heading = "# Written by `quorate setup`, which keeps your changes. `quorate config show` lists all settings.";
    staged.install(machine, &format!("{heading}\n{settings}"), &secret)?;
    retry(JOIN_TIMEOUT, || {
        let now = Machine::probe(&machine.ssh)?;
        let mut seats = now.cluster["members"].as_array().into_iter().flatten();
        let votes = seats.any(|it| it["node"].as_str() == now.node() && it["seat"] == "voter");
        let late =
            format!("{}: its node has not joined: see `journalctl -u quorate-apps` there", now.ssh);
        if votes && !now.cluster["leader"].is_null() { Ok(now) } else { Err(Failure::failed(late)) }
    })
    .await
}

/// Gives the applications that were deployed on a single server their second copy. Only a stack records that,
/// so any other with one copy gets it if the cluster had one server until now.
async fn add_copies(target: Target) -> Result<(), Failure> {
    let was_single = target.context.is_growing;
    let data = link::open(target, true)?;
    let mut session = Session::open(&data, true).await?;
    session.ask(wrap_request(AppAsk::Status { name: None })).await?;
    let mut names: Vec<Name> = Vec::new();
    while let Some(reply) = session.next().await? {
        if let Reply::App(AppAnswer::App(app)) = reply {
            names.extend(app.name.parse());
        }
    }
    for name in names {
        let Some(mut definition) = definition_of(&data, &name).await? else { continue };
        if definition.database.is_empty() || has_copies(&definition) {
            continue;
        }
        let is_marked = |stack: &mut Stack| stack.options.remove(SINGLE_COPY).is_some();
        if !definition.stack.as_mut().map_or(was_single, is_marked) {
            note(&format!(
                "`{name}` has one copy, so a failover can lose its latest writes: deploy it again, without `copies = 1`"
            ));
            continue;
        }
        set_copies(&mut definition, 2);
        note(&format!(
            "`{name}` restarts with a second copy of its data; `quorate app status` shows the progress"
        ));
        let deadline = tokio::time::Instant::now() + APPLY_TIMEOUT;
        let apply = wrap_request(AppAsk::Apply { definition: Box::new(definition) });
        // A node that has just joined gets the secrets a moment later.
        while let Err(failure) = session.last_reply(apply.clone()).await {
            if tokio::time::Instant::now() >= deadline {
                return Err(failure);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
    Ok(())
}
