//! Fuzzes one virtual IP on one node with arbitrary responses from the OS and link.
//!
//! Properties, from `docs/protocols/applications.md`: the IP expires within the lease, even though
//! the kernel's timers fire up to an eighth late. It is announced only during the lease. It counts
//! as released only when the OS has removed it, or must have expired it.

use quorate_core::apps::lifecycle::virtual_ip::{Command, Event, Holding, Seen};
use quorate_core::machine::{Cx, Events, Input, Machine, Time, WallTime};
use quorate_sim::{Rng, joined, marks};

use super::Mark;
use super::generators::node;

marks! {
    /// Coverage marks for the state machine's commands. `app_address` covers its events.
    told(Command) in TOLD {
        Command::Until(_) => "lease expiry received",
        Command::Done(Ok(_)) => "OS call succeeded",
        Command::Done(Err(_)) => "OS call failed",
        Command::Claimed(_) => "conflicting claim received",
        Command::Leave => "release requested",
    }
}

pub(super) const MARKS: &[&str] = joined![TOLD, &["removal left to the kernel's expiry"]];

pub(super) fn judge(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut holding = Holding::default();
    // The ends of the lease and of the IP's longest lifetime.
    let (mut now, mut lease, mut expired) = (Time::ZERO, Time::ZERO, Time::ZERO);
    let (odd, ttl_ms, leaves) =
        (rng.any(&[3, 12, 60]), rng.any(&[3_000, 5_300, 90_000]), rng.below(200));
    // Whether the OS has the IP, and the interface's fault.
    let (mut is_assigned, mut outlet, mut answers) = (rng.one_in(20), 0, 0);
    for step in 0..leaves + 40 {
        if rng.one_in(if outlet == 0 { 2 * odd } else { 8 }) {
            outlet = rng.any(&[0, 0, 1, 1, 2]);
        }
        let command = match rng.below(8) {
            _ if answers > 0 => {
                answers -= 1;
                is_assigned &= !rng.one_in(2 * odd);
                let seen = Seen { link: outlet == 0, there: is_assigned };
                Some(Command::Done(if outlet == 2 { Err("none".to_owned()) } else { Ok(seen) }))
            }
            0 | 1 if step >= leaves => Some(Command::Leave),
            0 | 1 => {
                lease = now.after_ms(rng.any(&[ttl_ms, ttl_ms, ttl_ms, 1_700]));
                Some(Command::Until(lease))
            }
            2 if rng.one_in(odd / 3) => Some(Command::Claimed("another".to_owned())),
            _ => {
                // Occasionally the node is paused beyond its deadline.
                let due = holding.deadline().filter(|_| !rng.one_in(20));
                let then = now.after_ms(rng.any(&[30, 449, 1_000, 7_000]));
                now = due.map_or(then, |due| due.clamp(now, then));
                None
            }
        };
        command.iter().map(told).for_each(mark);
        let cx = Cx { me: node(0), now, wall: WallTime::ZERO, entropy: 0 };
        let mut events = Events::<Holding>::default();
        holding.handle(cx, command.map_or(Input::Tick, Input::Command), &mut events);
        holding.check();
        for event in events.0 {
            answers += u32::from(matches!(
                event,
                Event::Ask | Event::Look | Event::Hold { .. } | Event::Remove
            ));
            match event {
                Event::Hold { for_s } => {
                    let ends = now.after_ms(u64::from(for_s) * 1_125);
                    if ends > lease {
                        return Err(format!(
                            "a virtual IP must expire within the lease: assigned for {for_s} s at {now:?}, with a lease until {lease:?}"
                        ));
                    }
                    (is_assigned, expired) = (is_assigned || outlet < 2, expired.max(ends));
                }
                Event::Remove => is_assigned &= outlet > 0 || rng.one_in(2),
                Event::Announce if now >= lease => {
                    return Err("a virtual IP must not be announced after the lease".to_owned());
                }
                Event::Gone if is_assigned && now < expired => {
                    return Err(
                        "a virtual IP must not count as released while the OS has it".to_owned()
                    );
                }
                Event::Gone if is_assigned && expired > Time::ZERO => {
                    mark("removal left to the kernel's expiry");
                }
                _ => {}
            }
        }
    }
    Ok(())
}
