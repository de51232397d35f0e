//! The node's child state machines: delivering their inputs and dispatching their events.
//!
//! A child's messages and records go straight to the host as the node's own. Its events are queued
//! on the step's bus until the node processes them.

use quorate_cluster::cluster::{self, Cluster};
use quorate_content::{self as content, Content};
use quorate_machine::{Input, Lift, Machine, Never};
use quorate_mesh::detector::{self, Detector};
use quorate_mesh::gap::{self, Gaps};
use quorate_mesh::handshake::{self, Handshake};
use quorate_mesh::overlay::{self, Overlay};
use quorate_mesh::providers::{self, Providers};
use quorate_mesh::sync::{self, Sync};

use super::{Config, Event, Message, Node, Record, Step};

/// The child state machines of a node.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Children {
    pub(super) handshake: Handshake,
    pub(super) detector: Detector,
    pub(super) sync: Sync,
    pub(super) gaps: Gaps,
    pub(super) cluster: Cluster,
    pub(super) overlay: Overlay,
    pub(super) content: Content,
    pub(super) providers: Providers,
}

impl Children {
    pub(super) fn new(introduction: handshake::Config, config: &Config) -> Children {
        Children {
            handshake: Handshake::new(introduction),
            detector: Detector::new(),
            sync: Sync::default(),
            gaps: Gaps::default(),
            cluster: Cluster::new(cluster::Config::default()),
            overlay: Overlay::default(),
            content: Content::default(),
            providers: Providers::new(config.identity.clone(), config.verify),
        }
    }
}

/// An event emitted by a child state machine.
pub(super) enum ChildEvent {
    Handshake(handshake::Event),
    Detector(detector::Event),
    Sync(sync::Event),
    Gap(gap::Event),
    Cluster(cluster::Event),
    Overlay(overlay::Event),
    Content(content::Event),
    Providers(providers::Event),
}

impl Node {
    pub(super) fn feed_handshake(&mut self, step: &mut Step<'_>, input: Input<Handshake>) {
        let (message, record, event) = (Message::Handshake, never, ChildEvent::Handshake);
        let mut lift = Lift { fx: step.fx, bus: &mut step.bus, message, record, event };
        self.children.handshake.handle(step.cx, input, &mut lift);
    }

    pub(super) fn feed_detector(&mut self, step: &mut Step<'_>, input: Input<Detector>) {
        let (message, record, event) = (Message::Detector, never, ChildEvent::Detector);
        let mut lift = Lift { fx: step.fx, bus: &mut step.bus, message, record, event };
        self.children.detector.handle(step.cx, input, &mut lift);
    }

    pub(super) fn feed_sync(&mut self, step: &mut Step<'_>, input: Input<Sync>) {
        let (message, record, event) = (Message::Sync, never, ChildEvent::Sync);
        let mut lift = Lift { fx: step.fx, bus: &mut step.bus, message, record, event };
        self.children.sync.handle(step.cx, input, &mut lift);
    }

    pub(super) fn feed_gap(&mut self, step: &mut Step<'_>, input: Input<Gaps>) {
        let (message, record, event) = (Message::Gap, never, ChildEvent::Gap);
        let mut lift = Lift { fx: step.fx, bus: &mut step.bus, message, record, event };
        self.children.gaps.handle(step.cx, input, &mut lift);
    }

    pub(super) fn feed_cluster(&mut self, step: &mut Step<'_>, input: Input<Cluster>) {
        if self.mirror_mode {
            return;
        }
        let (message, record, event) = (Message::Cluster, Record::Cluster, ChildEvent::Cluster);
        let mut lift = Lift { fx: step.fx, bus: &mut step.bus, message, record, event };
        self.children.cluster.handle(step.cx, input, &mut lift);
    }

    pub(super) fn feed_overlay(&mut self, step: &mut Step<'_>, input: Input<Overlay>) {
        let (message, record, event) = (Message::Overlay, never, ChildEvent::Overlay);
        let mut lift = Lift { fx: step.fx, bus: &mut step.bus, message, record, event };
        self.children.overlay.handle(step.cx, input, &mut lift);
    }

    pub(super) fn feed_content(&mut self, step: &mut Step<'_>, input: Input<Content>) {
        let (message, record, event) = (Message::Content, never, ChildEvent::Content);
        let mut lift = Lift { fx: step.fx, bus: &mut step.bus, message, record, event };
        self.children.content.handle(step.cx, input, &mut lift);
    }

    pub(super) fn feed_providers(&mut self, step: &mut Step<'_>, input: Input<Providers>) {
        let (message, record, event) = (Message::Providers, never, ChildEvent::Providers);
        let mut lift = Lift { fx: step.fx, bus: &mut step.bus, message, record, event };
        self.children.providers.handle(step.cx, input, &mut lift);
    }

    pub(super) fn on_child_event(&mut self, step: &mut Step<'_>, child_event: ChildEvent) {
        if let ChildEvent::Cluster(cluster::Event::Joined(_) | cluster::Event::HealthChanged(_)) =
            child_event
        {
            self.dial_voters(step);
        }
        match child_event {
            ChildEvent::Handshake(event) => self.on_handshake_event(step, event),
            ChildEvent::Detector(event) => self.on_detector_event(step, event),
            ChildEvent::Sync(event) => self.on_sync_event(step, event),
            ChildEvent::Gap(event) => self.on_gap_event(step, event),
            ChildEvent::Cluster(cluster::Event::LinkNeeded(node)) => self.dial_newcomer(step, node),
            ChildEvent::Cluster(event) if event.at_once() => {
                let leads = matches!(event, cluster::Event::Leading(_));
                step.fx.emit_now(Event::Cluster(event));
                if leads {
                    self.expel_removed_voters(step);
                }
            }
            ChildEvent::Cluster(event) => step.fx.emit(Event::Cluster(event)),
            ChildEvent::Overlay(event) => self.on_overlay_event(step, event),
            ChildEvent::Content(event) => self.on_content_event(step, event),
            ChildEvent::Providers(event) => self.on_providers_event(step, event),
        }
    }
}

fn never(record: Never) -> Record {
    match record {}
}
