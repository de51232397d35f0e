//! A founder admits and removes members and mirrors, and creates a credential at each step.

use quorate_core::bootstrap::Removals;
use quorate_core::machine::NodeId;
use quorate_core::membership::{Act, Membership};
use quorate_sim::Rng;

use super::check_equal;

pub(super) fn check(rng: &mut Rng) -> Result<(), String> {
    let founder = NodeId([1; 32]);
    let mut membership = Membership::new(founder);
    // Each credential, and whether a member was removed since. The first is the shared secret.
    let mut credentials = vec![(Removals::default(), false)];
    for step in 2..8 {
        let node = NodeId([step; 32]);
        let (is_mirror, is_removed) = (rng.one_in(3), rng.one_in(2));
        let admission = if is_mirror { Act::Mirror(node) } else { Act::Invite(node) };
        let _ = membership.note(founder, 2 * u64::from(step), 0, admission);
        if is_removed {
            let removal = Act::Remove { node, height: 0 };
            let _ = membership.note(founder, 2 * u64::from(step) + 1, 0, removal);
        }
        membership.evaluate();

        let current = Removals::of(&membership);
        for (removals, has_ended) in &mut credentials {
            *has_ended |= is_removed && !is_mirror;
            let promise = "a credential ends exactly when a member is removed";
            check_equal(promise, *removals != current, *has_ended)?;
        }
        credentials.push((current, false));
    }
    Ok(())
}
