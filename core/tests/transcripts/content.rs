//! Blob transfer: a provider is found and asked for parts, and is dropped if it sends invalid data,
//! is missing parts, or stalls.

use bytes::Bytes;
use quorate_core::content::layout::{GROUP_BYTES, Part, Shape};
use quorate_core::content::{Command, Content, Event, Message};
use quorate_core::hash::Hash;
use quorate_core::identity::Identity;

use crate::brief::Brief;
use crate::stage::{Host, Stage};
use crate::{A, B, C, D};

const GROUPS: u32 = 12;
const CONTENT: Hash = Hash([7; 32]);

/// How a host responds to a request to read a part.
#[derive(Clone, Copy)]
enum ReadBehaviour {
    /// The read succeeds after this many milliseconds.
    Reads(u64),
    Lies,
    Lacks(u32),
    Hangs,
}

struct BlobHosts([ReadBehaviour; 5]);

fn group(n: u32) -> Bytes {
    vec![n as u8; GROUP_BYTES as usize].into()
}

fn number(part: Part) -> u32 {
    let Part::Bytes { first, .. } = part else { panic!("only data parts are requested") };
    first
}

impl Host for BlobHosts {
    type Machine = Content;

    fn machine(&self, _: usize, _: &[Identity]) -> Content {
        Content::default()
    }

    fn serve(stage: &mut Stage<BlobHosts>, n: usize, event: Event) {
        let Event::Read { peer, content, part } = event else { return };
        let (after_ms, bytes) = match stage.host.0[n] {
            ReadBehaviour::Reads(ms) => (ms, Some(group(number(part)))),
            ReadBehaviour::Lies => (0, Some(group(99))),
            ReadBehaviour::Lacks(lacking) => {
                (0, (number(part) != lacking).then(|| group(number(part))))
            }
            ReadBehaviour::Hangs => return,
        };
        stage.answer(n, after_ms, Command::Read { peer, content, part, bytes });
    }

    fn message(brief: &mut Brief, message: &Message) -> String {
        match message {
            Message::Get { part, .. } => format!("Get {}", number(*part)),
            Message::Part { part, .. } => format!("Part {}", number(*part)),
            Message::Lacks { part, .. } => format!("Lacks {}", number(*part)),
            other => brief.of(other),
        }
    }

    fn command(brief: &mut Brief, command: &Command) -> String {
        match command {
            Command::Want { reader, part, .. } => {
                format!("reader {reader} wants {}", number(*part))
            }
            Command::Read { .. } => "has read".to_owned(),
            other => brief.of(other),
        }
    }

    fn event(brief: &mut Brief, event: &Event) -> String {
        match event {
            Event::Read { peer, part, .. } => {
                format!("Read {} for {}", number(*part), brief.of(peer))
            }
            Event::Got { readers, part, .. } => format!("Got {} for {readers:?}", number(*part)),
            other => brief.of(other),
        }
    }
}

/// Returns a stage on which A is connected to four peers, of which those in `have` store the blob.
fn with_providers(have: &[(usize, ReadBehaviour)]) -> Stage<BlobHosts> {
    let mut stage = Stage::new(BlobHosts([ReadBehaviour::Reads(0); 5]), 5);
    (1..5).for_each(|n| stage.link(A, n));
    for (n, shelf) in have {
        stage.host.0[*n] = *shelf;
        stage.ask(*n, Command::Keeps { content: CONTENT, keeps: true });
    }
    stage
}

fn want(stage: &mut Stage<BlobHosts>, reader: u64, parts: std::ops::Range<u32>) {
    let bytes = u64::from(GROUPS) * GROUP_BYTES;
    for first in parts {
        let expected = vec![Shape::new(bytes).group(first, &group(first))];
        let part = Part::Bytes { first, count: 1 };
        stage.ask(A, Command::Want { reader, content: CONTENT, bytes, part, expected });
    }
}

#[test]
fn a_long_value_is_fetched() {
    let mut stage = with_providers(&[(4, ReadBehaviour::Reads(0))]);
    stage.say("A queries three peers at a time. A part that two readers need is fetched once, although the first cancels.");
    want(&mut stage, 1, 0..1);
    want(&mut stage, 2, 0..1);
    stage.ask(A, Command::Leave(1));
    stage.run_ms(1_000);
    stage.say("A remembers the provider for a while. The request window grows by one with each part that arrives.");
    stage.follow(&[A]);
    want(&mut stage, 2, 1..9);
    stage.run_ms(1_000);
    stage.say("Parts arrive slowly, so the request window shrinks.");
    stage.host.0[4] = ReadBehaviour::Reads(600);
    want(&mut stage, 2, 0..2);
    stage.run_ms(1_000);
    want(&mut stage, 2, 2..7);
    stage.run_ms(8_000);
    stage.say("By now A has forgotten the provider.");
    stage.host.0[4] = ReadBehaviour::Reads(0);
    want(&mut stage, 3, 0..1);
    stage.run_ms(1_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_liar_is_passed_over() {
    let mut stage = with_providers(&[
        (B, ReadBehaviour::Lies),
        (C, ReadBehaviour::Lacks(1)),
        (D, ReadBehaviour::Lacks(0)),
    ]);
    stage.say("B sends invalid data. C and D are each missing one part, but together have all.");
    want(&mut stage, 1, 0..2);
    stage.run_ms(6_000);
    stage.say("Next time, B is queried last.");
    stage.follow(&[A]);
    want(&mut stage, 1, 2..3);
    stage.run_ms(1_000);
    stage.say("A provider that has deleted the blob reports the part as missing.");
    stage.follow(&[A, C, D]);
    (C..=D).for_each(|n| stage.ask(n, Command::Keeps { content: CONTENT, keeps: false }));
    want(&mut stage, 1, 3..4);
    stage.run_ms(20_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_provider_is_silent() {
    let mut stage = with_providers(&[(B, ReadBehaviour::Hangs), (C, ReadBehaviour::Hangs)]);
    stage.follow(&[A]);
    stage.say(
        "B sends nothing, so C is asked instead. C gets more time while its bytes trickle in.",
    );
    want(&mut stage, 1, 0..1);
    stage.run_ms(15_000);
    stage.ask(A, Command::Hears(stage.id(C)));
    stage.run_ms(12_000);
    stage.say("A peer that reconnects is treated as a new peer.");
    stage.host.0[B] = ReadBehaviour::Reads(0);
    stage.unlink(A, B);
    stage.link(A, B);
    stage.run_ms(1_000);
    stage.say("The provider disconnects during a transfer, and does not return.");
    want(&mut stage, 1, 1..2);
    stage.unlink(A, B);
    stage.run_ms(16_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn nobody_has_it() {
    let mut stage = with_providers(&[]);
    stage.follow(&[A]);
    stage.say("Three peers do not reply, and the fourth does not have the blob.");
    stage.message_hook = |from, _, _| from == A || from == 4;
    want(&mut stage, 1, 0..1);
    stage.run_ms(5_000);
    stage.say(
        "If new connections are allowed, A searches for more peers, and the reader waits longer.",
    );
    stage.message_hook = |_, _, _| true;
    want(&mut stage, 1, 0..1);
    stage.ask(A, Command::Afar(CONTENT));
    stage.run_ms(16_000);
    insta::assert_snapshot!(stage.transcript());
}
