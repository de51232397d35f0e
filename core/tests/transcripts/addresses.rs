//! A virtual IP: probed, assigned to the interface for the duration of the lease, announced, and
//! released.

use quorate_core::apps::lifecycle::virtual_ip::{Command, Event, Holding, Seen};
use quorate_core::identity::Identity;
use quorate_core::machine::Time;

use crate::A;
use crate::brief::Brief;
use crate::stage::{Host, Stage};

#[derive(Default)]
struct Interface {
    /// The time until which the address is assigned to the interface.
    assigned_until: Time,
    unplugged: bool,
    missing: bool,
    /// Whether another machine answers for the address.
    contested: bool,
}

impl Host for Interface {
    type Machine = Holding;

    fn machine(&self, _: usize, _: &[Identity]) -> Holding {
        Holding::default()
    }

    fn serve(stage: &mut Stage<Interface>, n: usize, event: Event) {
        match event {
            Event::Ask if stage.host.contested => stage.answer(n, 1, claimed()),
            Event::Hold { for_s } => {
                stage.host.assigned_until = stage.now.after_ms(u64::from(for_s) * 1_000);
            }
            Event::Remove => stage.host.assigned_until = Time::ZERO,
            Event::Ask | Event::Look => {}
            _ => return,
        }
        let seen =
            Seen { link: !stage.host.unplugged, there: stage.host.assigned_until > stage.now };
        let done = if stage.host.missing { Err("no such interface".to_owned()) } else { Ok(seen) };
        stage.answer(n, 0, Command::Done(done));
    }

    fn command(brief: &mut Brief, command: &Command) -> String {
        match command {
            Command::Done(Ok(seen)) => brief.of(seen),
            other => brief.of(other),
        }
    }
}

fn claimed() -> Command {
    Command::Claimed("02:00:00:00:00:02".to_owned())
}

fn lease(stage: &mut Stage<Interface>, for_ms: u64, run_ms: u64) {
    stage.ask(A, Command::Until(stage.now.after_ms(for_ms)));
    stage.run_ms(run_ms);
}

#[test]
fn an_address_is_held_as_long_as_the_lease() {
    let mut stage = Stage::new(Interface::default(), 1);
    stage.say(
        "No other machine has the address. It is assigned in whole seconds, until one second \
         before the lease expires.",
    );
    lease(&mut stage, 5_000, 1_700);
    stage.say("The lease is renewed once, and then expires.");
    lease(&mut stage, 5_000, 5_000);
    stage.say(
        "The lease is renewed again, for a minute. Announcements are sent at growing intervals.",
    );
    stage.count(&["Look"]);
    lease(&mut stage, 60_000, 25_000);
    stage.say("Another machine claims the address twice in quick succession. Then it is removed from the interface externally.");
    stage.ask(A, claimed());
    stage.run_ms(100);
    stage.ask(A, claimed());
    stage.run_ms(1_000);
    stage.host.assigned_until = Time::ZERO;
    stage.run_ms(1_000);
    stage.say("The address is released.");
    stage.ask(A, Command::Leave);
    stage.run_ms(10_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn an_address_is_not_to_be_had() {
    let mut stage = Stage::new(Interface { contested: true, ..Interface::default() }, 1);
    stage.count(&["Ask", "Look"]);
    stage.say("Another machine has the address and does not release it.");
    lease(&mut stage, 60_000, 2_100);
    stage.ask(A, Command::Leave);
    stage.say("On the next attempt, the other machine releases the address in time.");
    stage.start(A);
    lease(&mut stage, 60_000, 500);
    stage.host.contested = false;
    stage.run_ms(500);
    stage.say("The cable is unplugged briefly, and then permanently.");
    for (unplugged, ms) in [(true, 1_000), (false, 1_000), (true, 3_000)] {
        stage.host.unplugged = unplugged;
        stage.run_ms(ms);
    }
    stage.say(
        "After a restart the address is still assigned, but may belong to another machine by now.",
    );
    stage.host.unplugged = false;
    stage.start(A);
    lease(&mut stage, 60_000, 500);
    stage.say("The interface disappears. The address counts as released once its lifetime must have expired.");
    stage.host.assigned_until = Time::ZERO;
    stage.start(A);
    lease(&mut stage, 3_000, 500);
    stage.host.missing = true;
    stage.count(&["Remove"]);
    stage.ask(A, Command::Leave);
    stage.run_ms(5_000);
    stage.say("The node does not wait for a missing interface.");
    stage.start(A);
    lease(&mut stage, 60_000, 500);
    insta::assert_snapshot!(stage.transcript());
}
