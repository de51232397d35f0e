//! The effects and requirements of each request, declared in one exhaustive match.
//!
//! No arm here may be a wildcard: a new request must not compile until its properties are stated.
#![deny(clippy::wildcard_enum_match_arm)]

use quorate_access::RESERVED;

use super::app::{AppAsk, NodeChange};
use super::backup::{BackupAsk, RestoreScope};
use super::cluster::{Ask, OpDoc};
use super::dev::DevAsk;
use super::event::EventAsk;
use super::joining::JoinTokenAsk;
use super::key::KeyAsk;
use super::mirror::MirrorAsk;
use super::ranges::LimitsDoc;
use super::rollout::RolloutAsk;
use super::service::ServiceAsk;
use super::snapshot::SnapshotAsk;
use super::store::StoreAsk;
use super::token::TokenAsk;
use super::zone::ZoneAsk;
use super::{Blob, NameAsk, Request};

/// How front ends and the node must treat a request.
#[derive(Clone, Debug)]
pub struct Properties<'a> {
    pub effect: Effect,
    /// Whether the request requires a running node, rather than a command that opens the data
    /// directory.
    pub needs_running_node: bool,
    /// The request's audit log line, if it is audited.
    pub audit: Option<Audit>,
    /// The confirmation that an interactive user must give first, if any.
    pub confirmation: Option<Confirmation<'a>>,
    /// The registry keys and locks that the request changes.
    pub registry_changes: Vec<(&'a Blob, KeyChange)>,
}

/// What a request changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The request changes nothing, so a missing reply leaves no uncertainty.
    Read,
    /// The request writes to the store that it is sent to, so a closed store refuses it.
    StoreWrite,
    /// The request changes other state, such as the cluster, the node or a mirror.
    Change,
}

/// The description of a request in the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audit {
    pub action: &'static str,
    /// The object of the action, as the caller named it. Never a ticket or a token.
    pub subject: String,
    /// Whether programs may send the request thousands of times per second, so that its audit lines
    /// are rate-limited.
    pub frequent: bool,
}

/// How a destructive request is confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation<'a> {
    /// The node describes the consequences, and the request is then repeated with `yes`.
    Preview,
    /// A fixed question.
    Question(&'static str),
    /// A question in which `{}` is replaced by a node or store id, which the caller may have
    /// abbreviated.
    AboutId(&'static str, &'a str),
}

/// What happens to a registry key or a lock name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyChange {
    /// The key is written, or the lock is acquired.
    Set,
    /// The key is deleted, or the lock is released.
    Clear,
}

impl<'a> Properties<'a> {
    fn new(effect: Effect) -> Properties<'a> {
        Properties {
            effect,
            needs_running_node: false,
            audit: None,
            confirmation: None,
            registry_changes: Vec::new(),
        }
    }

    fn online(self) -> Properties<'a> {
        Properties { needs_running_node: true, ..self }
    }

    fn audited(self, action: &'static str, subject: &str) -> Properties<'a> {
        let audit = Audit { action, subject: subject.to_owned(), frequent: false };
        Properties { audit: Some(audit), ..self }
    }

    /// The owner may delete some of Quorate's own keys, such as that of etcd's users.
    fn audited_if_reserved(self) -> Properties<'a> {
        match self.registry_changes.iter().find(|(key, _)| key.0.starts_with(RESERVED)) {
            Some(&(key, _)) => {
                self.audited("change reserved key", &String::from_utf8_lossy(&key.0))
            }
            None => self,
        }
    }

    fn audited_frequent(self, action: &'static str, subject: String) -> Properties<'a> {
        Properties { audit: Some(Audit { action, subject, frequent: true }), ..self }
    }

    fn confirmed(self, confirmation: Confirmation<'a>) -> Properties<'a> {
        Properties { confirmation: Some(confirmation), ..self }
    }

    fn of_key(self, key: &'a Blob, change: KeyChange) -> Properties<'a> {
        Properties { registry_changes: vec![(key, change)], ..self }
    }
}

fn read<'a>() -> Properties<'a> {
    Properties::new(Effect::Read)
}

fn store_write<'a>() -> Properties<'a> {
    Properties::new(Effect::StoreWrite)
}

fn change<'a>() -> Properties<'a> {
    Properties::new(Effect::Change)
}

impl Request {
    /// Returns the effects and requirements of this request.
    pub fn properties(&self) -> Properties<'_> {
        match self {
            Request::Get { .. }
            | Request::GetLong { .. }
            | Request::List { .. }
            | Request::History { .. }
            | Request::Heads { .. }
            | Request::Ping
            | Request::Root { publish: false }
            | Request::Prove { .. }
            | Request::Audit { .. }
            | Request::Status { .. }
            | Request::Peers
            | Request::Doctor { trust_disk: false }
            | Request::Import { dry_run: true, .. }
            | Request::ImportPage { dry_run: true, .. }
            | Request::Snapshot { ask: SnapshotAsk::Save } => read(),
            Request::Watch { .. }
            | Request::Sync { .. }
            | Request::Event { ask: EventAsk::Listen { .. } } => read().online(),
            Request::Put { .. }
            | Request::PutLong { .. }
            | Request::Delete { .. }
            | Request::CounterAdd { .. }
            | Request::CounterSet { .. }
            | Request::SetAdd { .. }
            | Request::SetRemove { .. }
            | Request::SetChange { .. }
            | Request::Batch { .. }
            | Request::Import { dry_run: false, .. }
            | Request::ImportPage { dry_run: false, .. } => store_write(),
            Request::Snapshot { ask: SnapshotAsk::Load { .. } | SnapshotAsk::End } => change(),
            Request::Event { ask: EventAsk::Publish { .. } } => change().online(),
            Request::Invite { node, mirror: false } => store_write().audited("invite", node),
            Request::Invite { node, mirror: true } => store_write().audited("invite mirror", node),
            Request::Root { publish: true } => {
                store_write().audited_frequent("publish root", String::new())
            }
            Request::Join { .. } => store_write().audited("join", ""),
            Request::Remove { node, .. } => {
                let question =
                    "Permanently remove {} from the mesh? Its future writes will have no effect.";
                let confirmation = Confirmation::AboutId(question, node);
                store_write().audited("remove", node).confirmed(confirmation)
            }
            Request::Names { ask } => of_name(ask),
            Request::Doctor { trust_disk: true } => {
                let question = "Resume writing from the data on this disk? Anything missing from it will be lost.";
                change().audited("trust disk", "").confirmed(Confirmation::Question(question))
            }
            Request::Scrub { .. } => read().online().audited("scrub", ""),
            Request::Store { ask } => of_store(ask),
            Request::Token { ask } => of_token(ask),
            Request::Cluster { ask, .. } => ask.properties(),
            Request::Rollout { ask } => of_rollout(ask).online(),
            Request::Mirror { ask } => of_mirror(ask).online(),
            Request::App { ask, .. } => of_app(ask).online(),
            Request::Service { ask, .. } => of_service(ask).online(),
            Request::Zone { ask } => of_zone(ask).online(),
            Request::Backup { ask } => of_backup(ask).online(),
            Request::JoinToken { ask } => of_join_token(ask),
            Request::Key { ask } => of_key(ask),
            // A capture changes nothing, but is audited because it discloses data and store keys.
            Request::Capture => read().online().audited("capture capsule", ""),
            Request::Dev { ask } => of_dev(ask).online(),
            Request::Isolate { isolated } => change()
                .online()
                .audited(if *isolated { "isolate node" } else { "reconnect node" }, ""),
        }
    }

    /// Returns whether the request writes to the store that it is sent to.
    pub fn writes(&self) -> bool {
        self.properties().effect == Effect::StoreWrite
    }

    /// Returns whether the request changes any state, so that its outcome is unknown if no reply
    /// arrives.
    pub fn changes(&self) -> bool {
        self.properties().effect != Effect::Read
    }
}

fn of_dev<'a>(ask: &DevAsk) -> Properties<'a> {
    let action = match ask {
        DevAsk::Status => return read(),
        DevAsk::Kill(_) => "kill node",
        DevAsk::Start(_) => "start node",
        DevAsk::Pause(_) => "pause node",
        DevAsk::Resume(_) => "resume node",
        DevAsk::Partition(_) => "partition node",
        DevAsk::Heal => "heal nodes",
    };
    change().audited(action, ask.node().unwrap_or_default())
}

impl Ask {
    /// Returns the effects and requirements of this cluster request.
    pub fn properties(&self) -> Properties<'_> {
        let lock = |action, name, what| {
            let Blob(text): &Blob = name;
            let subject = String::from_utf8_lossy(text).into_owned();
            change().audited_frequent(action, subject).of_key(name, what)
        };
        let properties = match self {
            Ask::Status
            | Ask::Get { .. }
            | Ask::List { .. }
            | Ask::Watch { .. }
            | Ask::Name { .. }
            | Ask::WaitLeader { .. }
            | Ask::Range { .. }
            | Ask::WatchRange { .. } => read(),
            Ask::Limits(limits) if *limits == LimitsDoc::default() => read(),
            Ask::Limits(_) => change().audited("set registry limits", ""),
            Ask::Compact { revision } => {
                change().audited_frequent("compact registry", revision.to_string())
            }
            // These never touch a reserved key.
            Ask::DeleteRange { .. }
            | Ask::GrantId { .. }
            | Ask::Import { .. }
            | Ask::Grant { .. }
            | Ask::KeepAlive { .. } => change(),
            Ask::RevokeChosen => change().audited("revoke imported leases", ""),
            Ask::InitAbove { .. } => change().audited("make cluster", "for an import"),
            Ask::Init => change().audited("make cluster", ""),
            Ask::Add { node, .. } => change().audited("add to cluster", node),
            Ask::Remove { node } => change()
                .audited("remove from cluster", node)
                .confirmed(Confirmation::AboutId("Remove {} from the cluster?", node)),
            Ask::Promote { node } => change().audited("promote in cluster", node),
            Ask::TransferLeader { to } => {
                change().audited("transfer cluster leadership", to.as_deref().unwrap_or_default())
            }
            Ask::Upgrade => {
                let question = "Raise the cluster's feature level? Its members cannot be downgraded afterwards.";
                change().audited("upgrade cluster", "").confirmed(Confirmation::Question(question))
            }
            Ask::Dissolve => {
                let question =
                    "Dissolve the cluster? All of its keys, leases and locks will be lost.";
                change().audited("dissolve cluster", "").confirmed(Confirmation::Question(question))
            }
            Ask::Recover { without } => {
                let question = "Recover without the other voters? Registry writes and database \
                                commits that this node has not received will be lost.";
                let recover = change().audited("recover cluster without", &without.join(", "));
                match without.is_empty() {
                    true => recover,
                    false => recover.confirmed(Confirmation::Question(question)),
                }
            }
            Ask::Put { key, .. } | Ask::Cas { key, .. } => change().of_key(key, KeyChange::Set),
            Ask::Delete { key, .. } => change().of_key(key, KeyChange::Clear).audited_if_reserved(),
            Ask::Txn(txn) => {
                let changes = txn.ops().filter_map(|op| match op {
                    OpDoc::Put { key, .. } => Some((key, KeyChange::Set)),
                    OpDoc::Delete { key } => Some((key, KeyChange::Clear)),
                    OpDoc::Get { .. } | OpDoc::Txn(_) => None,
                });
                Properties { registry_changes: changes.collect(), ..change() }.audited_if_reserved()
            }

            Ask::Revoke { lease } => change().audited_frequent("revoke lease", lease.to_string()),
            Ask::Campaign { name, .. } => lock("campaign for name", name, KeyChange::Set),
            Ask::Release { name, .. } => lock("release name", name, KeyChange::Clear),
            Ask::Withdraw { name, .. } => lock("withdraw from name", name, KeyChange::Clear),
            Ask::StepDown { name, .. } => lock("step down from name", name, KeyChange::Clear),
        };
        properties.online()
    }

    /// Returns whether the request changes any state.
    pub fn changes(&self) -> bool {
        self.properties().effect != Effect::Read
    }
}

impl AppAsk {
    /// Returns whether the request changes any state.
    pub fn changes(&self) -> bool {
        of_app(self).effect != Effect::Read
    }
}

fn of_name(request: &NameAsk) -> Properties<'_> {
    match request {
        NameAsk::List => read(),
        NameAsk::Give { who, name } => store_write().audited("name", &format!("{who} {name}")),
        NameAsk::Take { who } => store_write().audited("take name", who),
    }
}

fn of_store(request: &StoreAsk) -> Properties<'_> {
    match request {
        StoreAsk::Status | StoreAsk::Prune { dry_run: true, .. } => read(),
        StoreAsk::List => read().online(),
        StoreAsk::Prune { dry_run: false, .. } => store_write().audited("prune store", ""),
        StoreAsk::Seal { .. } => store_write().audited("seal store", ""),
        StoreAsk::RotateKey => store_write().audited("rotate key", ""),
        StoreAsk::Create { name, .. } => store_write().online().audited("create store", name),
        StoreAsk::Archive { name } => store_write().online().audited("archive store", name),
    }
}

fn of_token(request: &TokenAsk) -> Properties<'_> {
    match request {
        TokenAsk::List => read(),
        // The handler writes the audit line itself, so that the line can include the new token's
        // id.
        TokenAsk::Create { .. } => store_write(),
        TokenAsk::Revoke { id } => {
            // The caller may have given the whole token.
            let id = id.trim_start_matches("qrt_").split('_').next().unwrap_or_default();
            store_write().audited("revoke token", id)
        }
    }
}

fn of_join_token(request: &JoinTokenAsk) -> Properties<'_> {
    match request {
        JoinTokenAsk::List => read(),
        // As for an access token, the handler audits it with its id.
        JoinTokenAsk::Create { .. } => store_write(),
        JoinTokenAsk::Revoke { id } => {
            // The caller may have given the whole token.
            store_write().audited("revoke join token", if id.len() <= 8 { id } else { "" })
        }
    }
}

fn of_rollout(request: &RolloutAsk) -> Properties<'_> {
    match request {
        RolloutAsk::Status { .. }
        | RolloutAsk::Watch
        | RolloutAsk::Certificate { .. }
        | RolloutAsk::Maintainers => read(),
        RolloutAsk::Adopt { .. } => change().audited("adopt maintainers", ""),
        RolloutAsk::Hold => change().audited("hold rollouts", ""),
        RolloutAsk::Resume => change().audited("resume rollouts", ""),
        RolloutAsk::Retry { version } => {
            change().audited("retry rollout", version.as_deref().unwrap_or_default())
        }
        RolloutAsk::Away { node, away: true } => change().audited("note as away", node),
        RolloutAsk::Away { node, away: false } => change().audited("note as back", node),
    }
}

fn of_key(request: &KeyAsk) -> Properties<'_> {
    match request {
        KeyAsk::Status => read(),
        KeyAsk::Rotate { .. } => change().audited("rotate node key", ""),
        KeyAsk::Revoke { node, .. } => {
            let question =
                "Revoke the key of {}? It cannot connect or write until a new key is approved.";
            store_write()
                .audited("revoke node key", node)
                .confirmed(Confirmation::AboutId(question, node))
        }
        KeyAsk::Approve { request } => {
            let chain = quorate_runtime_tokio::keys::from_request(request);
            let node = chain.map(|chain| chain.node().to_string()).unwrap_or_default();
            store_write().audited("approve node key", &node)
        }
        KeyAsk::Forget { node } => change().audited("forget peer key", node),
    }
}

fn of_mirror(request: &MirrorAsk) -> Properties<'_> {
    match request {
        MirrorAsk::Status { .. }
        | MirrorAsk::Tokens
        | MirrorAsk::List
        | MirrorAsk::Audit { .. }
        | MirrorAsk::Plan { .. }
        | MirrorAsk::History => read(),
        MirrorAsk::Renew { .. } => change(),
        MirrorAsk::Backup { .. } => change().audited("back up mirror", ""),
        MirrorAsk::Trust { node, trusted: true, .. } => change().audited("trust owner", node),
        MirrorAsk::Trust { node, trusted: false, .. } => change().audited("distrust owner", node),
        MirrorAsk::Token { node, .. } => change().audited("give mirror token", node),
        MirrorAsk::TakeBack { node } => change().audited("take mirror tokens back", node),
        // The caller may have given a mirror token instead of an address.
        MirrorAsk::Use { mirror, .. } => {
            change().audited("use mirror", mirror.split_once('@').map_or("", |(id, _)| id))
        }
        MirrorAsk::Delete { store, .. } => change()
            .audited("delete mirrored store", store)
            .confirmed(Confirmation::AboutId("Delete the mirrored store {}?", store)),
        MirrorAsk::Collect { .. } => change()
            .audited("collect mirrored stores", "")
            .confirmed(Confirmation::Question("Delete the stores that `quorate gc plan` shows?")),
    }
}

fn of_app(request: &AppAsk) -> Properties<'_> {
    match request {
        AppAsk::Status { .. }
        | AppAsk::Show { .. }
        | AppAsk::Explain { .. }
        | AppAsk::Usage { .. }
        | AppAsk::Owner { .. }
        | AppAsk::Logs { .. }
        | AppAsk::Rebalance { dry_run: true }
        | AppAsk::JobLogs { .. }
        | AppAsk::Secrets
        | AppAsk::Nodes => read(),
        // Its arguments may contain a password, and so may a mistyped first word.
        AppAsk::Exec { name, run, .. } => {
            let is_path = |it: char| it.is_alphanumeric() || "/._-+".contains(it);
            let program = run.first().map_or("sh", String::as_str);
            let program = if program.chars().all(is_path) { program } else { "[redacted]" };
            change().online().audited("run command beside", &format!("{name} {program}"))
        }
        AppAsk::Input { .. } => change().online(),
        AppAsk::SetSecret { name, .. } => change().audited("set secret", name.as_str()),
        AppAsk::RemoveSecret { name } => change().audited("remove secret", name.as_str()),
        AppAsk::Rebalance { dry_run: false } => change().audited("rebalance", "applications"),
        AppAsk::Renew { name } => change().audited("renew certificates", name.as_str()),
        AppAsk::Rollback { name } => change().audited("roll back application", name.as_str()),
        AppAsk::Apply { definition } => {
            change().audited("define application", definition.name.as_str())
        }
        AppAsk::Move { name, node } => {
            change().audited("move application", &format!("{name} {node}"))
        }
        AppAsk::Restart { name } => change().audited("restart application", name.as_str()),
        AppAsk::Stop { name } => change().audited("stop application", name.as_str()),
        AppAsk::Start { name } => change().audited("start application", name.as_str()),
        AppAsk::Remove { name } => change().audited("remove application", name.as_str()),
        AppAsk::Restore { yes: false, .. } => read().confirmed(Confirmation::Preview),
        AppAsk::Restore { name, yes: true, .. } => {
            change().audited("restore database of", name.as_str())
        }
        AppAsk::Node { node, change: what } => {
            let action = match what {
                NodeChange::Drain => "drain node",
                NodeChange::Cordon => "cordon node",
                NodeChange::Uncordon => "uncordon node",
                NodeChange::Label { .. } => "label node",
                NodeChange::Window { .. } => "give node a window",
            };
            change().audited(action, node)
        }
    }
}

fn of_service(request: &ServiceAsk) -> Properties<'_> {
    match request {
        ServiceAsk::List | ServiceAsk::Find { .. } | ServiceAsk::Watch { .. } => read(),
        // Registering again is the heartbeat of a service with a TTL.
        ServiceAsk::Register { .. } => change(),
        ServiceAsk::Deregister { service, id } => {
            change().audited_frequent("deregister service", format!("{service} {id}"))
        }
    }
}

fn of_zone(request: &ZoneAsk) -> Properties<'_> {
    match request {
        ZoneAsk::Status { .. } => read(),
        ZoneAsk::Invite { name } => change().audited("invite zone", name.as_str()),
        ZoneAsk::Follow { .. } => change().audited("follow zone", ""),
        ZoneAsk::Witness { .. } => change().audited("witness zone", ""),
        ZoneAsk::Part { name } => change().audited("part zones", name.as_str()),
        ZoneAsk::Promote { yes: false, .. } => read().confirmed(Confirmation::Preview),
        ZoneAsk::Promote { name, yes: true, .. } => change().audited("promote zone", name.as_str()),
    }
}

fn of_backup(request: &BackupAsk) -> Properties<'_> {
    match request {
        BackupAsk::Status | BackupAsk::CheckRestore { .. } | BackupAsk::ListSnapshots { .. } => {
            read()
        }
        BackupAsk::CreateSnapshot { app } => change().audited("create snapshot", app.as_str()),
        BackupAsk::ExportDatabase { app, .. } => read().audited("export database", app.as_str()),
        // An export changes nothing, but is audited because it discloses all data.
        BackupAsk::Export | BackupAsk::ExportWithSecrets => read().audited("export backup", ""),
        BackupAsk::Record(_) => change(),
        BackupAsk::Run => change().audited("run scheduled backup", ""),
        BackupAsk::Restore { options, .. } => change().audited(
            "restore backup",
            &match &options.scope {
                RestoreScope::All => String::new(),
                RestoreScope::Store { into, .. } => format!("store {into}"),
                RestoreScope::App { name } => format!("application {name}"),
            },
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_log_has_no_tickets_or_tokens() {
        let subject = |request: Request| request.properties().audit.unwrap().subject;
        let mirror = |mirror: &str| Request::Mirror {
            ask: MirrorAsk::Use {
                mirror: mirror.into(),
                priority: 0,
                stores: Vec::new(),
                all_stores: false,
            },
        };
        let revoke = TokenAsk::Revoke { id: "qrt_1a2b3c4d_secret".into() };
        assert_eq!(subject(Request::Join { ticket: "quorate1secret".into() }), "");
        assert_eq!(subject(Request::Token { ask: revoke }), "1a2b3c4d");
        assert_eq!(subject(mirror("quorate-mirror1secret")), "");
        assert_eq!(subject(mirror("27aa@m.example:4470")), "27aa");
        assert_eq!(Request::Status { quick: false }.properties().audit, None);
    }
}
