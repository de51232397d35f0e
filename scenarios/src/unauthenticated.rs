//! Unauthenticated peers that each connect once with a new key and are refused.

use quorate_core::handshake::{self, Introduction, feature};
use quorate_core::machine::{Cx, Effect, Effects, Input, Machine, NodeId, on_effect};
use quorate_core::node::{Message, Node};

/// Connects a peer whose id is derived from `number`, performs a member's handshake, and
/// disconnects it.
pub(crate) fn visit(node: &mut Node, cx: Cx, fx: &mut dyn Effects<Node>, number: u64) {
    let mut visitor = [0xab; 32];
    visitor[..8].copy_from_slice(&number.to_le_bytes());
    let visitor = NodeId(visitor);
    // Returns the node's messages to the visitor, and forwards all other effects.
    let mut run = |step: u64, input: Input<Node>| {
        // Each step needs its own entropy.
        let cx = Cx { entropy: cx.entropy ^ (4 * number + step).rotate_left(20), ..cx };
        let mut replies = Vec::new();
        let route = |effect: Effect<Node>| match effect {
            Effect::Send { to, message, .. } if to == visitor => replies.push(message),
            other => other.apply(fx),
        };
        node.handle(cx, input, &mut on_effect(route));
        replies
    };
    let replies = run(0, Input::Link { peer: visitor, up: true });
    let greeting = replies.iter().find_map(|handshake| match handshake {
        Message::Handshake(handshake::Message::Hello { nonce, introduction }) => {
            Some((*nonce, introduction.clone()))
        }
        _ => None,
    });
    // Some visitors disconnect without sending anything.
    if let Some((nonce, theirs)) = greeting.filter(|_| !number.is_multiple_of(4)) {
        let address = Some(format!("visitor-{number}"));
        let own = Introduction { session: number, features: feature::ALL, address, ..theirs };
        let hello = handshake::Message::Hello { nonce: number, introduction: own.clone() };
        let welcome = handshake::Message::Welcome { nonce, introduction: own };
        for (step, handshake) in [(1, hello), (2, welcome)] {
            let message = Message::Handshake(handshake);
            run(step, Input::Message { from: visitor, message });
        }
    }
    run(3, Input::Link { peer: visitor, up: false });
}
