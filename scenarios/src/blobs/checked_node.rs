//! Wraps the machine under test so that the [`BlobReference`] checks each of its steps.

use quorate_core::content::{Command, Content, Event, Message};
use quorate_core::machine::{Cx, Effect, Effects, Input, Machine, Never, Time};

use super::reference::BlobReference;

/// A node that fetches and serves blobs.
#[derive(Clone, Debug, Default)]
pub struct CheckedBlobNode {
    pub(super) content: Content,
    reference: BlobReference,
}

impl Machine for CheckedBlobNode {
    type Message = Message;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let input: Input<Content> = input.cast();
        let mut effects: Vec<Effect<Content>> = Vec::new();
        self.content.handle(cx, input.clone(), &mut effects);
        for effect in &effects {
            let waits = matches!(
                effect,
                Effect::Send { waits: true, .. } | Effect::Emit { waits: true, .. }
            );
            assert!(!waits, "blob transfer effects must not wait for fsync: {effect:?} does");
        }
        self.reference.judge(cx.now, &input, &effects, &self.content);
        effects.into_iter().for_each(|effect| effect.apply(fx));
    }

    fn deadline(&self) -> Option<Time> {
        self.content.deadline()
    }

    fn check(&self) {
        self.content.check();
    }
}
