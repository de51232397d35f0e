//! Who changed what: a line of the log for whatever is asked of this node and changes who belongs, who may do what, who
//! holds a name, what rolls out, or who keeps a store. Of keys only what the bearers of tokens write is among it: each
//! entry names its author, and that is the node.
//!
//! Who asked stands in the span around the request, put there by whoever let the request in.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::info;

use super::protocol::app::{AppAsk, NodeChange};
use super::protocol::cluster::Ask;
use super::protocol::mirror::MirrorAsk;
use super::protocol::rollout::RolloutAsk;
use super::protocol::store::StoreAsk;
use super::protocol::token::TokenAsk;
use super::protocol::zone::ZoneAsk;
use super::protocol::{Blob, Failure, NameAsk, Request};

/// Programs may take locks and write by the thousand: so many changes of names and keys are told one by one in a second,
/// and of the others how many there were.
const MAX_OFTEN_PER_SECOND: u32 = 20;

/// Notes what a token's bearer has written: the method, and the path that names the key.
pub fn written(method: &str, path: &str) {
    Change { is_often: true, ..Change::new("write", &format!("{method} {path}")) }.log(None);
}

/// A change that is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    what: &'static str,
    /// What or whom it is about, as whoever asked has named it. Never a ticket or a token.
    whom: String,
    is_often: bool,
}

impl Change {
    pub(super) fn new(what: &'static str, whom: &str) -> Change {
        Change { what, whom: whom.to_owned(), is_often: false }
    }

    fn of_name(what: &'static str, name: &Blob) -> Change {
        Change { is_often: true, ..Change::new(what, &String::from_utf8_lossy(&name.0)) }
    }

    /// What `request` would change; nothing where that is of no interest here.
    pub(super) fn asked(request: &Request) -> Option<Change> {
        Some(match request {
            Request::Invite { node, mirror: false } => Change::new("invite", node),
            Request::Invite { node, mirror: true } => Change::new("invite mirror", node),
            Request::Join { .. } => Change::new("join", ""),
            Request::Names { ask: NameAsk::Give { who, name } } => {
                Change::new("name", &format!("{who} {name}"))
            }
            Request::Names { ask: NameAsk::Take { who } } => Change::new("take name", who),
            Request::Remove { node, .. } => Change::new("remove", node),
            Request::Doctor { trust_disk: true } => Change::new("trust disk", ""),
            Request::Store { ask: StoreAsk::Seal { .. } } => Change::new("seal store", ""),
            Request::Store { ask: StoreAsk::Create { name, .. } } => {
                Change::new("create store", name)
            }
            Request::Store { ask: StoreAsk::Archive { name } } => {
                Change::new("archive store", name)
            }
            Request::Store { ask: StoreAsk::RotateKey } => Change::new("rotate key", ""),
            Request::Store { ask: StoreAsk::Prune { dry_run: false, .. } } => {
                Change::new("prune store", "")
            }
            Request::Token { ask: TokenAsk::Revoke { id } } => {
                // All of a token may stand there.
                let id = id.trim_start_matches("qrt_");
                Change::new("revoke token", id.split('_').next().unwrap_or_default())
            }
            Request::Cluster { ask, .. } => return Change::of_cluster(ask),
            Request::Rollout { ask } => return Change::of_rollout(ask),
            Request::Mirror { ask } => return Change::of_mirror(ask),
            Request::App { ask, .. } => return Change::of_app(ask),
            Request::Zone { ask: ZoneAsk::Invite { name } } => {
                Change::new("invite zone", name.as_str())
            }
            Request::Zone { ask: ZoneAsk::Part { name } } => {
                Change::new("part zones", name.as_str())
            }
            Request::Zone { ask: ZoneAsk::Promote { name, yes: true, .. } } => {
                Change::new("promote zone", name.as_str())
            }
            Request::Zone { ask: ZoneAsk::Follow { .. } } => Change::new("follow zone", ""),
            Request::Zone { ask: ZoneAsk::Witness { .. } } => Change::new("witness zone", ""),
            _ => return None,
        })
    }

    /// The same of what is asked of a cluster.
    pub(super) fn of_cluster(ask: &Ask) -> Option<Change> {
        Some(match ask {
            Ask::Init => Change::new("make cluster", ""),
            Ask::Add { node, .. } => Change::new("add to cluster", node),
            Ask::Remove { node } => Change::new("remove from cluster", node),
            Ask::Promote { node } => Change::new("promote in cluster", node),
            Ask::Dissolve => Change::new("dissolve cluster", ""),
            Ask::Recover { without } => Change::new("recover cluster without", &without.join(", ")),
            Ask::Campaign { name, .. } => Change::of_name("campaign for name", name),
            Ask::Release { name, .. } => Change::of_name("release name", name),
            Ask::Withdraw { name, .. } => Change::of_name("withdraw from name", name),
            Ask::StepDown { name, .. } => Change::of_name("step down from name", name),
            _ => return None,
        })
    }

    fn of_rollout(ask: &RolloutAsk) -> Option<Change> {
        Some(match ask {
            RolloutAsk::Adopt { .. } => Change::new("adopt maintainers", ""),
            RolloutAsk::Hold => Change::new("hold rollouts", ""),
            RolloutAsk::Resume => Change::new("resume rollouts", ""),
            RolloutAsk::Retry { version } => {
                Change::new("retry rollout", version.as_deref().unwrap_or_default())
            }
            RolloutAsk::Away { node, away: true } => Change::new("note as away", node),
            RolloutAsk::Away { node, away: false } => Change::new("note as back", node),
            _ => return None,
        })
    }

    fn of_mirror(ask: &MirrorAsk) -> Option<Change> {
        Some(match ask {
            MirrorAsk::Trust { node, trusted: true, .. } => Change::new("trust owner", node),
            MirrorAsk::Trust { node, trusted: false, .. } => Change::new("distrust owner", node),
            MirrorAsk::Token { node, .. } => Change::new("give mirror token", node),
            MirrorAsk::TakeBack { node } => Change::new("take mirror tokens back", node),
            // A token may stand there instead of an address.
            MirrorAsk::Use { mirror, .. } => {
                Change::new("use mirror", mirror.split_once('@').map_or("", |(id, _)| id))
            }
            MirrorAsk::Delete { store, .. } => Change::new("delete mirrored store", store),
            MirrorAsk::Collect { .. } => Change::new("collect mirrored stores", ""),
            _ => return None,
        })
    }

    fn of_app(ask: &AppAsk) -> Option<Change> {
        Some(match ask {
            AppAsk::Apply { definition } => {
                Change::new("define application", definition.name.as_str())
            }
            AppAsk::Move { name, node } => {
                Change::new("move application", &format!("{name} {node}"))
            }
            AppAsk::Restart { name } => Change::new("restart application", name.as_str()),
            AppAsk::Stop { name } => Change::new("stop application", name.as_str()),
            AppAsk::Start { name } => Change::new("start application", name.as_str()),
            AppAsk::Remove { name } => Change::new("remove application", name.as_str()),
            AppAsk::Restore { name, yes: true, .. } => {
                Change::new("restore database of", name.as_str())
            }
            AppAsk::Node { node, change } => {
                let what = match change {
                    NodeChange::Drain => "drain node",
                    NodeChange::Cordon => "cordon node",
                    NodeChange::Uncordon => "uncordon node",
                    NodeChange::Label { .. } => "label node",
                    NodeChange::Window { .. } => "give node a window",
                };
                Change::new(what, node)
            }
            AppAsk::Restore { yes: false, .. }
            | AppAsk::Status { .. }
            | AppAsk::Explain { .. }
            | AppAsk::Owner { .. }
            | AppAsk::Logs { .. }
            | AppAsk::Nodes => {
                return None;
            }
        })
    }

    /// Writes the line, once it is known what came of it.
    pub(super) fn log(self, failure: Option<&Failure>) {
        let Change { what, whom, is_often } = self;
        if is_often && !tells_often() {
            return;
        }
        // Texts of others are quoted there, so that none of them is a line of its own.
        let whom = (!whom.is_empty()).then_some(whom.as_str());
        match failure {
            None => info!(change = what, whom, "audit: done"),
            Some(why) => info!(change = what, whom, why = why.message.as_str(), "audit: not done"),
        }
    }
}

/// When the second began in which changes of names and keys are counted, and how many there were.
static OFTEN: Mutex<Option<(Instant, u32)>> = Mutex::new(None);

/// Whether this change of a name or a key is told by itself.
fn tells_often() -> bool {
    let mut often = OFTEN.lock().unwrap_or_else(PoisonError::into_inner);
    let (began, count) = often.get_or_insert_with(|| (Instant::now(), 0));
    if began.elapsed() >= Duration::from_secs(1) {
        let untold = count.saturating_sub(MAX_OFTEN_PER_SECOND);
        (*began, *count) = (Instant::now(), 0);
        if untold > 0 {
            info!(untold, "audit: so many more changes of names and keys");
        }
    }
    *count += 1;
    *count <= MAX_OFTEN_PER_SECOND
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_ticket_and_no_token_is_told() {
        let join = Request::Join { ticket: "quorate1secret".into() };
        let with_token = MirrorAsk::Use { mirror: "quorate-mirror1secret".into(), priority: 0 };
        let with_address = MirrorAsk::Use { mirror: "27aa@m.example:4470".into(), priority: 0 };
        let whom = |request: &Request| Change::asked(request).unwrap().whom;
        let revoke = TokenAsk::Revoke { id: "qrt_1a2b3c4d_secret".into() };
        assert_eq!(whom(&join), "");
        assert_eq!(whom(&Request::Token { ask: revoke }), "1a2b3c4d");
        assert_eq!(whom(&Request::Mirror { ask: with_token }), "");
        assert_eq!(whom(&Request::Mirror { ask: with_address }), "27aa");
        assert_eq!(Change::asked(&Request::Status { quick: false }), None);
    }
}
