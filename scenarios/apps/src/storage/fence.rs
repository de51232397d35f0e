//! A restored node writes again only when that cannot fork its chain, or on the operator's word.

use quorate_core::machine::NodeId;
use quorate_core::node::Contact;
use quorate_core::node::data_dir::Instance;
use quorate_core::node::fence::{
    Containment, Declared, OpenStore, Survey, Trust, contain_rollback, instance_at_stop,
};
use quorate_core::node::secondary::Recovery;
use quorate_sim::{Rng, ensure, require};

use super::crash::Lifetime;
use crate::fuzz::Mark;

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    check_phone(rng, mark)?;
    check_rollback(rng)?;
    check_operator(rng)
}

fn check_rollback(rng: &mut Rng) -> Result<(), String> {
    // One store may have been restored by itself, which its directory shows. The whole disk may have been too.
    let restored = OpenStore { was_trusted: false, is_rolled_back: rng.one_in(2) };
    let is_disk_old = rng.one_in(2);
    let mut stores = [
        restored,
        OpenStore { was_trusted: true, is_rolled_back: is_disk_old },
        OpenStore { was_trusted: true, is_rolled_back: false },
    ];
    rng.shuffle(&mut stores);
    let steps = contain_rollback(&stores);
    let needed = [
        Containment::FenceMainStore,
        Containment::FenceSecondaryStores,
        Containment::MarkClosedStores,
        Containment::SuspendVoter,
    ];
    let promise =
        "exactly a rollback of the whole disk stops the writes to every store, and the votes";
    require(promise, &[is_disk_old; 4], &needed.map(|it| steps.contains(&it)))
}

fn check_phone(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let me = NodeId([0; 32]);
    let servers: Vec<NodeId> = (1..=rng.below(4) as u8).map(|it| NodeId([it; 32])).collect();
    let keepers: Vec<NodeId> = servers.iter().copied().filter(|_| !rng.one_in(4)).collect();
    let in_sync: Vec<NodeId> = keepers.iter().copied().filter(|_| !rng.one_in(3)).collect();
    let knows_addresses = !rng.one_in(5);
    let listed = servers.iter().chain(rng.one_in(2).then_some(&me)).filter(|_| knows_addresses);
    let contacts: Vec<Contact> =
        listed.map(|node| Contact { node: *node, address: "server:1".into() }).collect();
    // Any server that keeps the store may have the only copy of the phone's latest write.
    let has_latest = keepers.is_empty() || in_sync.contains(&rng.any(&keepers));

    let has_other_members = !servers.is_empty();
    let survey = Survey { me, contacts: &contacts, has_other_members, in_sync: &in_sync };
    let is_lifted = survey.obstacle(|node| *node == me || keepers.contains(node)).is_none();
    let shown = format!("{survey:?}");
    ensure(has_latest || !is_lifted, "a restored phone never forks its chain", "a fence", &shown)?;
    if knows_addresses && in_sync == keepers {
        mark("lifted");
        ensure(is_lifted, "a phone that has synced with every server writes", "no fence", &shown)?;
    }
    let has_failed = rng.one_in(4);
    let is_trusted = instance_at_stop((!has_failed).then_some(is_lifted)) == Instance::Trusted;
    require("the fence outlasts the session", &(is_lifted && !has_failed), &is_trusted)
}

fn check_operator(rng: &mut Rng) -> Result<(), String> {
    let recovery =
        Recovery { entries: rng.below(2), is_shared: rng.one_in(2), is_receiving: rng.one_in(3) };
    let is_incomplete = recovery.is_receiving || recovery.is_shared && recovery.entries == 0;
    let secondary = Declared::Secondary { was_suspect: true, recovery: Some(recovery) };
    let is_refused = secondary.trust_steps().is_none();
    require("a store that is evidently incomplete stays fenced", &is_incomplete, &is_refused)?;
    let healthy = Declared::Secondary { was_suspect: false, recovery: None }.trust_steps();
    require("a healthy store goes on learning its own tip", &Some(&[][..]), &healthy)?;

    let mut is_journal_old = true;
    let mut are_replicas_marked = true;
    let mut is_log_distrusted = true;
    // The operator repeats the command until it succeeds.
    'command: loop {
        let mut lifetime = Lifetime::draw(rng, 4);
        for step in Declared::Addressed.trust_steps().unwrap_or_default() {
            if lifetime.step().is_err() {
                continue 'command;
            }
            match step {
                Trust::Replicas => are_replicas_marked &= !is_journal_old,
                Trust::Node | Trust::Journal => is_journal_old = false,
                Trust::Log => is_log_distrusted = false,
            }
        }
        break;
    }
    let left = [is_journal_old, are_replicas_marked, is_log_distrusted];
    require("everything on a trusted disk counts", &[false; 3], &left)
}
