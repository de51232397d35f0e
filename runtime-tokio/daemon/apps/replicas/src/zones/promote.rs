//! The host of a [`Promotion`].

use quorate_core::apps::values::Name;
use quorate_core::machine::{Cx, Events, Input, Machine};
use quorate_core::supervisor::zones::promotion::{Options, Outcome};
use quorate_core::supervisor::{Command, Event, Promotion, Task};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::clock::Clock;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::net::streams::Streams;
use quorate_runtime_tokio::node::cluster::ClusterError;
use quorate_runtime_tokio::node::port::Calls;
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;

use super::transport::send;

/// Runs a promotion of this node's zone for application `name`. Without `streams`, it cannot probe the
/// primary zone.
pub async fn promote(
    node: &Node,
    streams: Option<&Streams>,
    name: &Name,
    options: Options,
) -> Result<Outcome, ClusterError> {
    let mut promotion = Promotion::new(node.id(), name.clone(), options);
    let clock = Clock::start();
    let mut calls = Calls::new(node.cluster());
    let mut probes = JoinSet::new();
    let mut input = Input::Start;

    loop {
        let cx = Cx { me: node.id(), now: clock.now(), wall: wall(), entropy: 0 };
        let mut events = Events::<Promotion>::default();
        promotion.handle(cx, input, &mut events);
        if let Some(outcome) = promotion.outcome() {
            return Ok(outcome.clone());
        }

        for event in events.0 {
            match (event, streams) {
                (Event::Call(call), _) => calls.perform(call),
                (Event::Task { ticket, task: Task::Send(gate, request), .. }, Some(streams)) => {
                    let sent = send(streams.clone(), gate, request);
                    probes.spawn(task::boxed(async move {
                        Command::Done {
                            ticket,
                            result: sent.await.map_err(|error| error.to_string()),
                        }
                    }));
                }
                (other, _) => unreachable!("a promotion does not request {other:?}"),
            }
        }

        let deadline = promotion.deadline();
        input = tokio::select! {
            response = calls.next() => Input::Command(Command::Response(response?)),
            Some(Ok(done)) = probes.join_next() => Input::Command(done),
            () = clock.until(deadline.unwrap_or_default()), if deadline.is_some() => Input::Tick,
        };
    }
}
