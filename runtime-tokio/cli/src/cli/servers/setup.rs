//! Checks servers, gives each a node, and makes them the voters of one cluster.

use std::io;
use std::time::Duration;

use quorate_control::client::prompt::require_confirmation;
use quorate_control::protocol::Failure;
use quorate_core::apps::values::Name;
use quorate_core::hash::Hash;
use quorate_runtime_tokio::host::secret;
use serde_json::json;

use super::binary::{Binary, Staged};
use super::checks::{self, Peer, describe_package, missing_packages};
use super::cluster::Cluster;
use super::machine::{Machine, in_parallel, retry};
use super::removal;
use crate::cli::output::note;
use crate::cli::remote::contexts::{Context, Contexts, SERVER_DATA, Server};
use crate::cli::remote::ssh::Destination;

/// With this setting, a founder whose disk is not mounted would found a second cluster.
const END_BOOTSTRAP: &str = "f=/etc/quorate/quorate.toml; ! grep -qx 'bootstrap = 1' $f || { sed -i '/^bootstrap = 1$/d' $f && sync $f; }";
/// Time that a new node gets to become a voter, for which it copies the registry.
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);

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

impl Plan {
    pub(super) fn adds_a_server(&self) -> bool {
        !self.newcomers.is_empty()
    }

    /// Takes into account that a member has been removed.
    pub(super) fn without(mut self, removed: &Destination) -> Plan {
        self.members.retain(|it| it.ssh != *removed);
        self
    }
}

struct Newcomer {
    machine: Machine,
    staged: Staged,
    /// Whether it has a node that the cluster has removed, or is about to.
    has_old_node: bool,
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
        let context = contexts.context.get(&self.name).filter(|it| !it.servers.is_empty());
        let known = context.map(|it| Cluster::of_context(&self.name, it)).transpose()?;
        let mut problems = Vec::new();
        let probed = in_parallel(given, Machine::probe).into_iter();
        let given: Vec<Machine> =
            probed.filter_map(|it| it.map_err(|why| problems.push(why.message)).ok()).collect();
        problems.extend(checks::duplicates(&given));
        // A member that is down does not keep others from joining.
        let mut all = known.map_or_default(|(cluster, _)| cluster.members);
        let unseen = given.iter().filter(|new| all.iter().all(|it| it.ssh != new.ssh));
        all.extend(unseen.cloned().collect::<Vec<_>>());
        let cluster = Cluster::of(&all);
        let members = cluster.as_ref().map_or_default(|it| it.members.clone());
        let stays = |machine: &Machine| {
            Some(&machine.ssh) != leaving && members.iter().any(|it| it.ssh == machine.ssh)
        };
        let mut others: Vec<Machine> = given.into_iter().filter(|it| !stays(it)).collect();
        if let Some(Machine { ssh, .. }) =
            members.first().filter(|_| context.is_none() && !others.is_empty())
        {
            problems.push(format!(
                "{ssh}: it is a server of another cluster. To add the others to that, first run this command with \
                 only {ssh}"
            ));
        }
        for machine @ Machine { ssh, .. } in &others {
            let mesh = cluster.as_ref().and_then(|it| it.witness.status["store"].as_str());
            problems.extend(checks::problems(machine, mesh));
            let listed = context.and_then(|it| it.server(ssh)?.node.as_deref());
            let has_seat = cluster.as_ref().zip(listed).is_some_and(|(it, node)| it.has_seat(node));
            if has_seat && listed != machine.node() && Some(ssh) != leaving {
                problems.push(format!(
                    "{ssh}: it has lost its node, which is still a member: run `quorate server replace {ssh} {ssh}`"
                ));
            }
        }
        let staying: Vec<Machine> = members.iter().filter(|it| stays(it)).cloned().collect();
        let mut newcomers = self.check_with_binary(&staying, &others, &mut problems);
        for it in &mut newcomers {
            it.has_old_node = cluster.as_ref().is_some_and(|all| all.has_removed(&it.machine));
        }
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
                has_old_node: false,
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

    /// Makes the newcomers voters, and returns the cluster.
    pub(super) async fn join(
        &self,
        Plan { mut members, newcomers }: Plan,
    ) -> Result<Cluster, Failure> {
        members.iter().try_for_each(|it| self.save(it))?;
        for newcomer in newcomers {
            if newcomer.has_old_node {
                removal::retire(&newcomer.machine.ssh)?;
            }
            let joined = add(&newcomer, &members).await.map_err(|it| Failure {
                message: format!("{it}. Run `quorate setup` again to continue"),
                ..it
            })?;
            self.save(&joined)?;
            note(&format!("{}: it has joined the cluster", joined.ssh));
            members.push(joined);
        }
        // The last one has the latest view.
        members.reverse();
        Ok(Cluster::of(&members).expect("a plan has a member or a newcomer"))
    }

    pub(super) async fn perform(&self, plan: Plan) -> Result<(), Failure> {
        let name = &self.name;
        let cluster = self.join(plan).await?;
        let context = Contexts::load()?.get(name)?.clone();
        let is_unlisted =
            |node: &&str| context.servers.iter().all(|it| it.node.as_deref() != Some(node));
        for node in cluster.unfound().into_iter().filter(is_unlisted) {
            let node = cluster.describe(node);
            note(&format!(
                "the context lacks the member {node}: run `quorate setup` with its server too"
            ));
        }
        note(&cluster.redundancy(name));
        Ok(())
    }

    /// Records that a machine is a member, there and in the context.
    fn save(&self, machine: &Machine) -> Result<(), Failure> {
        if machine.has("installed") {
            machine.ssh.run(END_BOOTSTRAP, &[], &mut io::empty())?;
        }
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

/// Starts a node that joins `members`, or else founds the cluster. Returns its machine once it votes.
async fn add(
    Newcomer { machine, staged, address, .. }: &Newcomer,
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
