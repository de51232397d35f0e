//! What a zone has to make of what it hears and is told, by the words of `docs/guides/zones.md` and the head of
//! `core/apps/src/zone.rs`. Zones that agree in the end may have been wrong on the way.

use quorate_core::apps::zone::{Said, Wish, Zone};
use quorate_core::machine::Time;

/// "A place that reaches no other one within five seconds starts the program."
const ANSWER_MS: u64 = 5_000;

/// Whether `after` is what comes of hearing `said`, and `is_news` says whether it has to be written down.
pub(super) fn heard(before: &Zone, said: &Said, after: &Zone, is_news: bool) -> Result<(), String> {
    let is_overtaken = said.claim > before.claim;
    let wish = said.wants.filter(|wants| *wants > after.claim);
    let gives = match before.gives.filter(|_| !is_overtaken) {
        _ if after.claim.zone != after.own => None,
        // One at a time, and only what was said later calls it off.
        Some(given) if given.claim.zone != said.zone || said.turn <= given.turn => Some(given),
        _ => wish.map(|claim| Wish { claim, turn: said.turn }),
    };
    let is_owners = said.claim == before.claim && said.zone == said.claim.zone;
    let began = if is_overtaken || is_owners { &said.began } else { &before.began };
    let meant =
        (before.claim.max(said.claim), before.wants.filter(|_| !is_overtaken), gives, began);
    let is_reached = after.gates.get(&said.zone) == Some(&said.gates);
    if (after.claim, after.wants, after.gives, &after.began) != meant || !is_reached {
        return Err(format!("{before:?} hears {said:?}, and is {after:?}"));
    }
    if is_news != (before != after) {
        return Err(format!("{before:?} becomes {after:?}; written down: {is_news}"));
    }
    Ok(())
}

/// Whatever happens: claims only rise, a zone's own is above all that it knew of, and each wish has another number.
pub(super) fn stepped(before: &Zone, after: &Zone) -> Result<(), String> {
    let known = before.gives.map_or(before.claim, |given| given.claim).epoch;
    let is_new = after.claim != before.claim && after.claim.zone == after.own;
    let is_numbered =
        after.turn > before.turn || (after.turn, after.wants) == (before.turn, before.wants);
    if after.claim < before.claim || is_new && after.claim.epoch <= known || !is_numbered {
        return Err(format!("{before:?} becomes {after:?}"));
    }
    Ok(())
}

/// Whether a place that has begun to ask then may go on, while so many have not answered.
pub(super) fn has_asked(since: Time, silent: usize, now: Time) -> bool {
    silent == 0 || since.after_ms(ANSWER_MS) <= now
}
