//! Tests of the virtual IP state machine against a mock network interface.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use quorate_machine::{Events, NodeId, WallTime};

use super::*;

const SECOND: u64 = 1_000_000;

/// A mock interface whose kernel removes expired addresses punctually.
#[derive(Default)]
struct MockInterface {
    holding: Holding,
    now: Time,
    /// When the address's lifetime on the interface ends.
    lifetime_end: Time,
    is_down: bool,
    /// Whether another machine has the address.
    other: bool,
    events: Vec<(u64, Event)>,
}

impl MockInterface {
    fn command(&mut self, command: Command) {
        self.input(Input::Command(command));
    }

    fn input(&mut self, input: Input<Holding>) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let cx = Cx { me: NodeId([0; 32]), now: self.now, wall: WallTime(0), entropy: 0 };
            let mut events = Events::<Holding>::default();
            self.holding.handle(cx, input, &mut events);
            self.holding.check();
            for event in events.0 {
                match event {
                    Event::Hold { for_s } => {
                        self.lifetime_end = self.now.after_ms(1_000 * u64::from(for_s));
                    }
                    Event::Remove => self.lifetime_end = Time(0),
                    _ => {}
                }
                let seen = Seen { link: !self.is_down, there: self.now < self.lifetime_end };
                if matches!(event, Event::Ask | Event::Look | Event::Hold { .. } | Event::Remove) {
                    inputs.push_back(Input::Command(Command::Done(Ok(seen))));
                }
                if event == Event::Ask && self.other {
                    inputs.push_back(Input::Command(Command::Claimed("02:00:00:00:00:07".into())));
                }
                self.events.push((self.now.0 / 1_000, event));
            }
        }
    }

    /// Advances time to `until`, firing each timer `late_us` microseconds late.
    fn advance_to(&mut self, until: Time, late_us: u64) {
        while let Some(deadline) = self.holding.deadline().filter(|at| *at < until) {
            self.now = self.now.max(deadline).after_us(late_us);
            self.input(Input::Tick);
        }
        self.now = self.now.max(until);
    }

    fn times(&self, wanted: impl Fn(&Event) -> bool) -> Vec<u64> {
        self.events.iter().filter(|(_, event)| wanted(event)).map(|(ms, _)| *ms).collect()
    }
}

fn taken() -> MockInterface {
    let mut link = MockInterface { now: Time(100 * SECOND), ..MockInterface::default() };
    link.command(Command::Until(Time(1_000 * SECOND)));
    link.advance_to(Time(100 * SECOND + 200_000), 0);
    assert_eq!(link.times(|event| *event == Event::Taken), [100_100]);
    link
}

#[test]
fn the_address_expires_a_second_before_the_lease() {
    for left_ms in (2_300..6_000).step_by(70) {
        for late_us in [0, 900, 30_000] {
            let mut link = MockInterface { now: Time(100 * SECOND), ..MockInterface::default() };
            let until = link.now.after_ms(left_ms);
            link.command(Command::Until(until));
            let (mut is_assigned, mut lasts) = (false, Time(0));
            for ms in (0..left_ms + 2_000).step_by(5) {
                let now = Time(100 * SECOND).after_ms(ms);
                link.advance_to(now, late_us);
                assert!(
                    link.lifetime_end.0 + LATE_MS * 1_000 <= until.0,
                    "{left_ms}: {:?}",
                    link.events
                );
                if now < link.lifetime_end {
                    (is_assigned, lasts) = (true, now);
                }
            }
            let lost_ms = until.since_us(lasts) / 1_000 - LATE_MS;
            assert!(
                is_assigned && lost_ms <= 2 * TIMER_MS,
                "{left_ms}, {late_us}: {lost_ms} {:?}",
                link.events
            );
        }
    }
}

#[test]
fn a_long_lifetime_ends_within_the_lease_on_the_kernels_timer_wheel() {
    // Each level of the timer wheel has 64 slots, and is eight times coarser than the one below.
    let wheel_ms = |hz: u64, delay_ms: u64| {
        let level = (0..9).find(|level| delay_ms * hz / 1_000 < 63 << (3 * level)).unwrap();
        (1_000 << (3 * level)) / hz
    };
    for left_ms in (2_300..300_000).step_by(970) {
        let mut link = MockInterface { now: Time(100 * SECOND), ..MockInterface::default() };
        let until = link.now.after_ms(left_ms);
        link.command(Command::Until(until));
        link.advance_to(until, 0);
        assert!(!link.times(|it| *it == Event::Taken).is_empty());
        for (at_ms, event) in &link.events {
            let Event::Hold { for_s } = event else { continue };
            let delay_ms = u64::from(*for_s) * 1_000 + 250;
            for hz in [100, 250, 300, 1_000] {
                let removed_ms = at_ms + delay_ms + wheel_ms(hz, delay_ms);
                assert!(removed_ms * 1_000 <= until.0, "{for_s} s of {left_ms} ms at HZ={hz}");
            }
        }
    }
}

#[test]
fn announcements_back_off_and_restart_after_a_disruption() {
    let mut link = taken();
    link.advance_to(Time(130 * SECOND), 0);
    let announcements = |link: &MockInterface| link.times(|event| *event == Event::Announce);
    let first = [0, 0, 1_000, 3_000, 7_000, 15_000, 23_000].map(|ms| 100_100 + ms);
    assert_eq!(announcements(&link), first);
    link.command(Command::Claimed("02:00:00:00:00:07".into()));
    link.command(Command::Claimed("02:00:00:00:00:07".into()));
    assert_eq!(
        announcements(&link)[7..],
        [130_000, 130_000],
        "conflicting claims are answered at once, but rate-limited"
    );
    link.advance_to(Time(140 * SECOND), 0);
    link.events.clear();
    link.is_down = true;
    link.advance_to(Time(141 * SECOND), 0);
    link.is_down = false;
    link.advance_to(Time(141 * SECOND + 600_000), 0);
    assert_eq!(announcements(&link).len(), 2, "announces when the link returns: {:?}", link.events);
    link.events.clear();
    link.lifetime_end = Time(0);
    link.advance_to(Time(142 * SECOND + 200_000), 0);
    assert!(
        link.now < link.lifetime_end && announcements(&link).len() >= 2,
        "restores and announces an address that was removed: {:?}",
        link.events
    );
}

#[test]
fn an_address_in_use_by_another_machine_is_not_taken() {
    let mut link = MockInterface { now: Time(SECOND), other: true, ..MockInterface::default() };
    link.command(Command::Until(Time(1_000 * SECOND)));
    link.advance_to(Time(2 * SECOND), 0);
    assert!(link.times(|event| *event != Event::Ask).is_empty(), "{:?}", link.events);
    link.other = false;
    link.advance_to(Time(2 * SECOND + 200_000), 0);
    assert_eq!(
        link.times(|event| *event == Event::Taken).len(),
        1,
        "the other machine has released the address"
    );

    let mut link = MockInterface { now: Time(SECOND), other: true, ..MockInterface::default() };
    link.command(Command::Until(Time(1_000 * SECOND)));
    link.advance_to(Time(4 * SECOND), 0);
    let failed =
        |event: &Event| matches!(event, Event::Failed { why } if why.contains("02:00:00:00:00:07"));
    assert_eq!(link.times(failed), [3_000]);
    assert_eq!(link.lifetime_end, Time(0));
    link.command(Command::Leave);
    assert!(
        link.times(|event| *event == Event::Remove).is_empty(),
        "an address that was never assigned is not removed"
    );
}

#[test]
fn an_address_already_on_this_machine_is_left_alone() {
    let mut link = MockInterface {
        now: Time(SECOND),
        lifetime_end: Time(u64::MAX),
        ..MockInterface::default()
    };
    link.command(Command::Until(Time(1_000 * SECOND)));
    link.command(Command::Leave);
    let events: Vec<&Event> = link.events.iter().map(|(_, event)| event).collect();
    assert!(matches!(events[..], [Event::Ask, Event::Failed { .. }, Event::Gone]), "{events:?}");
}

#[test]
fn an_interface_without_a_link_is_given_up_in_the_end() {
    let mut link = taken();
    link.is_down = true;
    link.advance_to(Time(102 * SECOND), 0);
    assert!(link.times(|event| matches!(event, Event::Failed { .. })).is_empty());
    link.advance_to(Time(103 * SECOND + 500_000), 0);
    assert_eq!(link.times(|event| matches!(event, Event::Failed { .. })).len(), 1);
    link.command(Command::Leave);
    assert_eq!((link.lifetime_end, link.holding.deadline()), (Time(0), None));
    assert_eq!(link.events.last().unwrap().1, Event::Gone);
}
