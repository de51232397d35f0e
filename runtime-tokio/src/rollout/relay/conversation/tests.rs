//! Tests of the relay protocol. Each behaviour here was observed in a real relay or is allowed by
//! the protocol.

use quorate_quorum::nostr::{Draft, verify};
use quorate_quorum::signal::{Action, Artifact, Proposal, Signal, Version};

use super::auth::AUTH_WAIT_MS;
use super::*;

const WALL_S: u64 = 1_700_000_000;

/// A conversation with a manually advanced clock.
struct Harness {
    it: Conversation,
    now: Time,
    heard_out: bool,
}

impl Harness {
    fn with(follow: &[u8], key: Option<u8>) -> Harness {
        let terms = ConversationConfig {
            url: "wss://relay.example".into(),
            follow: follow.iter().map(|n| secret(*n).public()).collect(),
            key: key.map(secret),
            check_every_ms: 300_000,
            reports_for_s: 1_000_000,
            verify,
        };
        Harness { it: Conversation::new(terms), now: Time(1), heard_out: false }
    }

    /// Runs one step and returns its effects: sent messages verbatim, and the others as short
    /// labels.
    fn step(&mut self, step: impl FnOnce(&mut Conversation, Now, &mut Vec<Effect>)) -> Vec<String> {
        let mut fx = Vec::new();
        step(&mut self.it, Now { now: self.now, wall_s: WALL_S }, &mut fx);
        let describe = |effect| match effect {
            Effect::Send(text) => text,
            Effect::Bring(_) => "bring".to_owned(),
            Effect::Saw(_) => "saw".to_owned(),
            Effect::Forged(_) => "forged".to_owned(),
            Effect::Answered(answer) => {
                let counts: Vec<usize> = answer.shown.values().map(Vec::len).collect();
                format!("answered {counts:?}")
            }
            Effect::Published(ticket, outcome) => format!("{ticket}: {outcome:?}"),
            Effect::Ping => "ping".to_owned(),
            Effect::HangUp(why) => format!("hang up: {why}"),
            Effect::HeardOut(_) => "heard out".to_owned(),
        };
        fx.retain(|effect| match effect {
            Effect::HeardOut(all) => {
                self.heard_out = *all;
                false
            }
            _ => true,
        });
        fx.into_iter().map(describe).collect()
    }

    fn open(&mut self) -> Vec<String> {
        self.step(Conversation::opened)
    }

    fn receive(&mut self, text: &str) -> Vec<String> {
        self.step(|it, at, fx| {
            it.on_activity(at);
            it.text(text, at, fx);
        })
    }

    /// Advances time to the next deadline, which must be in the future.
    fn advance(&mut self) -> Vec<String> {
        let deadline = self.it.deadline().expect("the conversation should have a deadline");
        assert!(deadline > self.now, "a deadline in the past");
        self.now = deadline;
        self.step(Conversation::tick)
    }

    fn publish(&mut self, ticket: Ticket, event: &Event) -> Vec<String> {
        self.step(|it, at, fx| it.publish(ticket, event.clone(), at, fx))
    }

    fn refused(&self) -> Vec<(&'static str, u64)> {
        self.it.stats.refused.list()
    }
}

fn secret(n: u8) -> SecretKey {
    SecretKey::from_bytes(&[n; 32]).unwrap()
}

fn signal(n: u8, created_at: u64) -> Event {
    let proposal = Proposal {
        action: Action::Upgrade,
        network: "hqz".into(),
        version: Version::parse("1.2.0").unwrap(),
        artifact: Artifact([7; 32]),
        genesis: None,
        rollback_of: None,
    };
    secret(n).sign(Signal::draft(&proposal, created_at, None))
}

fn report(number: u64, created_at: u64) -> Event {
    let content = format!("report {number}");
    secret(9).sign(Draft { created_at, kind: report::KIND, tags: vec![], content })
}

fn shows(subscription: &str, event: &Event) -> String {
    format!(r#"["EVENT","{subscription}",{}]"#, event.to_json())
}

fn ok(event: &Event, taken: bool, why: &str) -> String {
    format!(r#"["OK","{}",{taken},"{why}"]"#, event.id)
}

/// Extracts the event from a sent message.
fn sent(text: &str) -> Event {
    let (_, event) = text.split_once(',').unwrap();
    Event::from_json(event.strip_suffix(']').unwrap().as_bytes()).unwrap()
}

#[test]
fn votes_and_reports_are_requested_and_delivered() {
    let mut talk = Harness::with(&[1, 2], None);
    let requests = talk.open();
    assert_eq!(requests.len(), 2, "{requests:?}");
    assert!(
        requests[0].starts_with(r##"["REQ","q1",{"#d":["hyperqube"],"authors":["##),
        "{requests:?}"
    );
    assert!(requests[1].starts_with(r##"["REQ","q2",{"#a":["33321:"##), "{requests:?}");
    assert_eq!(talk.receive(&shows("q1", &signal(1, 5))), ["bring", "saw"]);
    assert_eq!(
        talk.receive(&shows("q1", &signal(1, 5))),
        ["bring", "saw"],
        "duplicates should be passed on too"
    );
    assert_eq!(talk.receive(&shows("q2", &report(1, 5))), ["bring"]);
    assert!(!talk.heard_out);
    assert_eq!(talk.receive(r#"["EOSE","q1"]"#), ["answered [1]"]);
    assert!(talk.heard_out);
    assert_eq!(talk.receive(r#"["EOSE","q1"]"#), [""; 0], "a second EOSE should be ignored");
    assert_eq!(
        talk.receive(&shows("q1", &signal(2, 5))),
        ["bring", "saw"],
        "live events should be passed on"
    );
    assert_eq!((talk.refused(), talk.it.stats.events), (vec![], 4));
}

#[test]
fn unrequested_events_are_dropped_and_counted() {
    let mut talk = Harness::with(&[1], None);
    talk.open();
    let other_kind = secret(1).sign(Draft {
        created_at: 5,
        kind: 1,
        tags: vec![vec!["d".into(), "hyperqube".into()]],
        content: "hello".into(),
    });
    let mut other_address = signal(1, 5);
    other_address.tags[0][1] = "other".into();
    for event in [&other_kind, &other_address, &signal(3, 5)] {
        assert_eq!(talk.receive(&shows("q1", event)), [""; 0]);
    }
    let giant = format!(r#"["EVENT","q1",{{"x":"{}"}}]"#, "x".repeat(MAX_EVENT_BYTES));
    assert_eq!(talk.receive(&giant), [""; 0]);
    assert_eq!(talk.receive(r#"{"not":"the protocol"}"#), [""; 0]);
    assert_eq!(talk.receive(r#"["NEW-WORD","x"]"#), [""; 0]);
    let counted = [("not the protocol", 1), ("giant message", 1), ("not asked for", 3)];
    assert_eq!(talk.refused(), counted);
    // A malformed event is left to the state machine to reject.
    assert_eq!(talk.receive(r#"["EVENT","q1",{"kind":33321}]"#), ["bring"]);
    let mut unsubscribed = Harness::with(&[], None);
    assert_eq!(unsubscribed.open(), [""; 0]);
    unsubscribed.receive(&shows("q1", &report(1, 5)));
    assert_eq!(unsubscribed.refused(), [("not asked for", 1)]);
}

#[test]
fn a_relay_that_shows_two_signals_of_one_author_has_shown_two() {
    let mut talk = Harness::with(&[1], None);
    talk.open();
    for created_at in [5, 6] {
        assert_eq!(talk.receive(&shows("q1", &signal(1, created_at))), ["bring", "saw"]);
    }
    assert_eq!(talk.receive(r#"["EOSE","q1"]"#), ["answered [2]"]);
}

#[test]
fn a_missing_eose_is_assumed_after_a_timeout() {
    let mut talk = Harness::with(&[1], None);
    talk.open();
    talk.receive(&shows("q1", &signal(1, 5)));
    assert_eq!(talk.advance(), [""; 0], "no reports");
    assert_eq!(talk.now, Time(1).after_ms(END_WAIT_MS));
    assert_eq!(talk.advance(), ["answered [1]"]);
    assert_eq!(talk.now, Time(1).after_ms(SIGNALS_END_WAIT_MS));
    assert_eq!(
        talk.refused(),
        [("no end of stored events", 2)],
        "the reports subscription should time out too"
    );
}

#[test]
fn a_forging_relay_is_reported_and_eventually_disconnected() {
    let mut talk = Harness::with(&[1], None);
    talk.open();
    let mut forged = signal(1, 5);
    forged.tags[2][1] = "9.9.9".into();
    for _ in 1..MAX_FORGED {
        assert_eq!(talk.receive(&shows("q1", &forged)), ["bring", "forged"]);
    }
    // A copy with an invalid signature does not suppress the real vote.
    assert_eq!(talk.receive(&shows("q1", &signal(1, 5))), ["bring", "saw"]);
    let copy = Event { sig: signal(1, 6).sig, ..signal(1, 5) };
    let end = talk.receive(&shows("q1", &copy));
    assert_eq!(end, ["bring", "forged", "hang up: the relay sent 64 forged votes"]);
}

#[test]
fn reports_are_read_page_by_page() {
    let mut talk = Harness::with(&[1], None);
    talk.open();
    talk.receive(r#"["EOSE","q1"]"#);
    // Three reports per second, newest first, and a hundred per query.
    let all: Vec<Event> = (0..250).map(|n| report(n, WALL_S - n / 3)).collect();
    let (mut subscription, mut until, mut brought) = ("q2".to_owned(), u64::MAX, 0);
    let mut pages = 0;
    loop {
        pages += 1;
        for event in all.iter().filter(|event| event.created_at <= until).take(100) {
            brought += talk.receive(&shows(&subscription, event)).len();
        }
        let next = talk.receive(&format!(r#"["EOSE","{subscription}"]"#));
        let Some(request) = next.iter().find(|text| text.contains("REQ")) else {
            assert_eq!(next, [format!(r#"["CLOSE","{subscription}"]"#)]);
            break;
        };
        let value: serde_json::Value = serde_json::from_str(request).unwrap();
        subscription = value[1].as_str().unwrap().to_owned();
        until = value[2]["until"].as_u64().unwrap();
    }
    assert_eq!((brought, pages, talk.it.stats.pages), (250, 5, 5));
    // The next check scans back to shortly before this scan began. The live subscription still
    // accepts old timestamps, because a report that is published late keeps its original one.
    let step = |it: &mut Conversation, at: Now, fx: &mut Vec<Effect>| it.start_check(at, fx);
    let requests = talk.step(step);
    let all_since = format!(r#""since":{}"#, WALL_S - 1_000_000);
    assert!(requests[2].contains(&all_since), "{requests:?}");
    let newest = talk.it.reports.as_ref().unwrap().name.clone();
    for event in &all[..100] {
        talk.receive(&shows(&newest, event));
    }
    let page = talk.receive(&format!(r#"["EOSE","{newest}"]"#));
    let since = format!(r#""since":{}"#, WALL_S - OVERLAP_S);
    assert!(page[0].contains(&since) && page[0].contains("until"), "{page:?}");
    assert_eq!(talk.receive(&shows(&newest, &report(999, WALL_S - 10_000))), ["bring"]);
    // An explicit request for all reports triggers a full scan.
    let requests = talk.step(Conversation::reports_again);
    assert!(requests[0].contains(&all_since) && requests[1].contains("CLOSE"), "{requests:?}");
    let newest = talk.it.reports.as_ref().unwrap().name.clone();
    talk.receive(&shows(&newest, &all[0]));
    let page = talk.receive(&format!(r#"["EOSE","{newest}"]"#));
    assert!(page[0].contains(&all_since), "{page:?}");
}

#[test]
fn reports_on_many_maintainers_are_read_ten_at_a_time() {
    let all: Vec<u8> = (1..=23).collect();
    let mut talk = Harness::with(&all, None);
    talk.open();
    let (mut subscription, mut requests) = ("q2".to_owned(), Vec::new());
    loop {
        // The oldest event of the first query gives no cursor for the individual chunks.
        talk.receive(&shows(&subscription, &report(1, WALL_S)));
        let next = talk.receive(&format!(r#"["EOSE","{subscription}"]"#));
        let Some(request) = next.iter().find(|text| text.contains("REQ")) else { break };
        let request: serde_json::Value = serde_json::from_str(request).unwrap();
        subscription = request[1].as_str().unwrap().to_owned();
        requests.push((
            request[2]["#a"].as_array().unwrap().len(),
            request[2]["until"].as_u64().is_some(),
        ));
    }
    // Each chunk also requests the report's second again, and then the seconds before it.
    let each = |count| [(count, false), (count, true), (count, true)];
    assert_eq!(requests, [each(10), each(10), each(3)].concat());
    assert!(talk.it.read_at.is_some());
}

#[test]
fn a_check_does_not_interrupt_a_scan() {
    let mut talk = Harness::with(&[1], None);
    talk.open();
    talk.receive(r#"["EOSE","q1"]"#);
    let check = |it: &mut Conversation, at: Now, fx: &mut Vec<Effect>| it.start_check(at, fx);
    let signals_alone = |frames: Vec<String>| frames.iter().all(|text| !text.contains("3333]"));
    assert!(signals_alone(talk.step(check)), "the newest reports are still being sent");
    talk.receive(&shows("q2", &report(1, WALL_S)));
    assert!(talk.receive(r#"["EOSE","q2"]"#)[0].contains("until"));
    assert!(signals_alone(talk.step(check)), "a page is still being sent");
    talk.receive(r#"["EOSE","q4"]"#);
    assert!(!signals_alone(talk.step(check)), "the scan is complete, so a new one should start");
}

#[test]
fn a_check_resubscribes_before_closing_old_subscriptions() {
    let mut talk = Harness::with(&[1], None);
    talk.open();
    talk.receive(r#"["EOSE","q1"]"#);
    talk.receive(r#"["EOSE","q2"]"#);
    let mut output = Vec::new();
    while talk.now < Time(1).after_ms(300_000) {
        output = talk.advance();
        talk.it.on_activity(Now { now: talk.now, wall_s: WALL_S });
    }
    let output = output.iter().filter(|text| *text != "ping");
    let words: Vec<&str> = output.map(|text| &text[..12.min(text.len())]).collect();
    let expected = [r#"["REQ","q3","#, r#"["CLOSE","q1"#, r#"["REQ","q4","#, r#"["CLOSE","q2"#];
    assert_eq!(words, expected);
    // Later messages about the old subscriptions are ignored.
    assert_eq!(talk.receive(r#"["EOSE","q1"]"#), [""; 0]);
    assert_eq!(talk.receive(r#"["CLOSED","q1",""]"#), [""; 0]);
    assert_eq!(talk.it.stats.denied, None);
}

#[test]
fn a_publication_ends_with_the_relays_response() {
    let mut talk = Harness::with(&[], None);
    talk.open();
    let (a, b, c) = (signal(1, 1), signal(1, 2), signal(1, 3));
    assert_eq!(talk.publish(1, &a), [frames::publish(&a)]);
    talk.publish(2, &b);
    talk.publish(3, &c);
    assert_eq!(talk.receive(&ok(&b, false, "blocked: no")), [r#"2: Refused("blocked: no")"#]);
    assert_eq!(talk.receive(&ok(&a, true, "")), [r#"1: Accepted("")"#]);
    assert_eq!(talk.receive(&ok(&a, true, "")), [""; 0]);
    assert_eq!(talk.advance(), ["3: NoAnswer"]);
    assert_eq!(talk.publish(4, &a), [frames::publish(&a)]);
    assert_eq!(
        talk.receive(&ok(&a, false, "duplicate: it is here")),
        [r#"4: Accepted("duplicate: it is here")"#]
    );
}

#[test]
fn without_a_connection_a_publication_waits_for_one() {
    let mut talk = Harness::with(&[], None);
    assert_eq!(talk.publish(1, &signal(1, 1)), [""; 0]);
    talk.it.stats.error = Some("refused".into());
    assert_eq!(talk.advance(), [r#"1: Unreachable("refused")"#]);
    assert_eq!(talk.it.deadline(), None);
    talk.publish(2, &signal(1, 2));
    assert_eq!(talk.open(), [frames::publish(&signal(1, 2))]);
    talk.it.closed();
    assert_eq!(
        talk.open(),
        [frames::publish(&signal(1, 2))],
        "the event should be resent, since the response may have been lost"
    );
    assert_eq!(talk.receive(&ok(&signal(1, 2), true, "")), [r#"2: Accepted("")"#]);
    talk.it.closed();
    for ticket in 0..MAX_OUTGOING as u64 {
        talk.publish(ticket, &signal(1, 3));
    }
    assert_eq!(talk.publish(99, &signal(1, 3)), ["99: Busy"]);
}

#[test]
fn a_rejected_event_is_retried_after_authentication() {
    let mut talk = Harness::with(&[], Some(1));
    talk.open();
    let event = signal(1, 1);
    // Here the challenge arrives before the rejection.
    assert_eq!(
        talk.receive(r#"["AUTH","dare"]"#),
        [""; 0],
        "authentication should wait until it is demanded"
    );
    talk.publish(1, &event);
    let auth = talk.receive(&ok(&event, false, "auth-required: who are you?"));
    let answer = sent(&auth[0]);
    assert_eq!((answer.kind, answer.created_at), (frames::AUTH_KIND, WALL_S));
    assert_eq!(answer.tags, [["relay", "wss://relay.example"], ["challenge", "dare"]]);
    assert_eq!(answer.check(verify), Ok(()));
    assert_eq!(talk.receive(&ok(&answer, true, "")), [frames::publish(&event)]);
    assert_eq!(talk.receive(&ok(&event, true, "")), [r#"1: Accepted("")"#]);
    // A second rejection is retried once, without authenticating again.
    talk.publish(2, &event);
    assert_eq!(talk.receive(&ok(&event, false, "auth-required: no")), [frames::publish(&event)]);
    let end = talk.receive(&ok(&event, false, "auth-required: no"));
    assert_eq!(end, [r#"2: Refused("auth-required: no")"#]);
}

#[test]
fn a_challenge_may_follow_the_refusal() {
    let mut talk = Harness::with(&[], Some(1));
    talk.open();
    let event = signal(1, 1);
    talk.publish(1, &event);
    assert_eq!(talk.receive(&ok(&event, false, "auth-required: later")), [""; 0]);
    let auth = talk.receive(r#"["AUTH","dare"]"#);
    assert!(auth[0].starts_with(r#"["AUTH",{"#), "{auth:?}");
    let end = talk.receive(&ok(&sent(&auth[0]), false, "restricted: not you"));
    assert_eq!(
        end,
        [r#"1: Refused("the relay rejected the authentication: restricted: not you")"#]
    );
    // Without a challenge nothing can be signed.
    let mut talk = Harness::with(&[], Some(1));
    talk.open();
    talk.publish(1, &event);
    talk.receive(&ok(&event, false, "auth-required: later"));
    let end = talk.advance();
    assert_eq!(talk.now, Time(1).after_ms(AUTH_WAIT_MS));
    let why = r#"1: Refused("the relay requires authentication, but sent no challenge")"#;
    assert_eq!(end, [why]);
}

#[test]
fn a_relay_that_never_answers_an_authentication_is_asked_again_all_the_same() {
    let mut talk = Harness::with(&[1], Some(1));
    talk.open();
    talk.receive(r#"["AUTH","dare"]"#);
    let output = talk.receive(r#"["CLOSED","q1","auth-required: who are you?"]"#);
    assert!(output[0].starts_with(r#"["AUTH",{"#), "{output:?}");
    talk.publish(1, &signal(1, 1));
    assert_eq!(talk.receive(&ok(&signal(1, 1), false, "auth-required: you too")), [""; 0]);
    let again = talk.advance();
    assert_eq!(again[0], frames::publish(&signal(1, 1)));
    assert!(again[1].starts_with(r#"["REQ","q1","#), "{again:?}");
    assert_eq!(talk.receive(&ok(&signal(1, 1), true, "")), [r#"1: Accepted("")"#]);
    talk.receive(&shows("q1", &signal(1, 1)));
    assert_eq!(talk.receive(r#"["EOSE","q1"]"#), ["answered [1]"]);
}

#[test]
fn required_authentication_without_a_key_is_reported_as_denied() {
    let mut talk = Harness::with(&[1], None);
    talk.open();
    talk.receive(r#"["AUTH","dare"]"#);
    assert_eq!(talk.receive(r#"["CLOSED","q1","auth-required: who are you?"]"#), [""; 0]);
    let why = "the relay requires authentication, but no key is set";
    assert_eq!(talk.it.stats.denied.as_deref(), Some(why));
    talk.publish(1, &signal(1, 1));
    let end = talk.receive(&ok(&signal(1, 1), false, "auth-required: you too"));
    assert_eq!(end, [format!("1: Refused({why:?})")]);
    assert!(
        talk.open().len() >= 2 && talk.it.stats.denied.is_none(),
        "a new connection should start without the earlier failure"
    );
}

#[test]
fn the_number_of_signed_challenges_is_limited() {
    let mut talk = Harness::with(&[], Some(1));
    talk.open();
    talk.publish(1, &signal(1, 1));
    talk.receive(&ok(&signal(1, 1), false, "auth-required: x"));
    let signed: usize = (0..100).map(|n| talk.receive(&format!(r#"["AUTH","{n}"]"#)).len()).sum();
    assert_eq!(signed, 4);
    let giant = "x".repeat(frames::MAX_CHALLENGE_BYTES + 1);
    talk.receive(&format!(r#"["AUTH","{giant}"]"#));
    assert_eq!(talk.refused(), [("giant message", 1)]);
}

#[test]
fn a_silent_relay_is_pinged_and_then_disconnected() {
    let mut talk = Harness::with(&[], None);
    talk.open();
    assert_eq!(talk.advance(), ["ping"]);
    talk.it.on_activity(Now { now: talk.now, wall_s: WALL_S });
    assert_eq!(talk.advance(), ["ping"], "the relay answered the first ping");
    let end = talk.advance();
    assert_eq!(end, ["hang up: the relay stopped responding"]);
}

#[test]
fn a_subscription_that_is_closed_is_asked_for_again_at_the_next_check() {
    let mut talk = Harness::with(&[1], None);
    talk.open();
    talk.receive(r#"["CLOSED","q1","rate-limited: slow down"]"#);
    talk.receive(r#"["NOTICE","please\nleave"]"#);
    let stats = &talk.it.stats;
    assert_eq!(
        stats.denied.as_deref(),
        Some("the relay closed a subscription: rate-limited: slow down")
    );
    assert_eq!(stats.notice.as_deref(), Some("please leave"));
    let output = talk.step(|it, at, fx| it.start_check(at, fx));
    assert!(output.iter().any(|text| text.starts_with(r#"["REQ","q3""#)), "{output:?}");
}

#[test]
fn changing_the_followed_keys_resubscribes_immediately() {
    let mut talk = Harness::with(&[1], None);
    talk.open();
    let now_two: Arc<[PublicKey]> = [secret(2).public()].into();
    let output = talk.step(|it, at, fx| it.follow(now_two, at, fx));
    assert_eq!(output[..2], [r#"["CLOSE","q1"]"#, r#"["CLOSE","q2"]"#]);
    assert!(output[2].contains(&secret(2).public().to_string()), "{output:?}");
    assert_eq!(talk.receive(&shows("q3", &signal(1, 5))), [""; 0]);
    assert_eq!(talk.receive(&shows("q3", &signal(2, 5))), ["bring", "saw"]);
    let no_keys: Arc<[PublicKey]> = [].into();
    let closed = talk.step(|it, at, fx| it.follow(no_keys, at, fx));
    assert_eq!(closed, [r#"["CLOSE","q3"]"#, r#"["CLOSE","q4"]"#]);
}

/// Fuzzes the conversation with valid, truncated and corrupted frames in random order, with time
/// passing in between.
#[test]
fn arbitrary_relay_input_keeps_the_state_bounded() {
    let mut state = 7_u64;
    let mut chance = |below: usize| {
        // Knuth's MMIX generator. The quality of the randomness does not matter here.
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(state >> 33).unwrap() % below
    };
    let signals = (0..21).map(|n| signal(1 + n % 3, 5 + u64::from(n / 3)));
    let events: Vec<Event> = signals.chain((0..40).map(|n| report(n, WALL_S - n))).collect();
    let mut talk = Harness::with(&[1, 2], Some(3));
    talk.open();
    for step in 0..20_000_u64 {
        let name = format!("q{}", chance(40) as u64 + talk.it.named.saturating_sub(30));
        let event = &events[chance(events.len())];
        let frame = match chance(8) {
            0 => format!(r#"["EOSE","{name}"]"#),
            1 => format!(r#"["CLOSED","{name}","auth-required: x"]"#),
            2 => ok(event, chance(2) == 0, "auth-required: x"),
            3 => format!(r#"["AUTH","{step}"]"#),
            _ => shows(&name, event),
        };
        let mut bytes = frame.into_bytes();
        let at = chance(bytes.len());
        match chance(4) {
            0 => bytes.truncate(at),
            1 => bytes[at] = u8::try_from(chance(256)).unwrap(),
            _ => {}
        }
        let output = talk.receive(&String::from_utf8_lossy(&bytes));
        assert!(output.len() <= 4 + MAX_OUTGOING, "{output:?}");
        if chance(10) == 0 {
            talk.publish(step, event);
        }
        if chance(3) == 0 {
            talk.advance();
        }
        if output.iter().any(|line| line.starts_with("hang up")) || chance(500) == 0 {
            talk.it.closed();
            talk.open();
        }
        assert!(talk.it.outgoing.len() <= MAX_OUTGOING && talk.it.checked.len() <= 2);
    }
    assert!(
        talk.it.stats.pages > 100 && talk.it.stats.events > 1_000,
        "the test should exercise pages and events"
    );
}
