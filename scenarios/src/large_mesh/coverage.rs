//! Coverage marks for every command and event of the overlay and provider state machines.

use quorate_core::{overlay, providers};
use quorate_sim::marks;

marks! {
    /// Coverage marks for the overlay's commands. Lightweight nodes have no handshake, so only
    /// `overlay_alone` sends `Comes`.
    steered(overlay::Command) in STEERED {
        overlay::Command::Large(_) => "overlay: large",
        overlay::Command::Address(_) => "overlay: address",
        overlay::Command::Met(_) => "overlay: met",
        overlay::Command::Visit(_) => "overlay: visit",
        overlay::Command::Forget(_) => "overlay: forget",
        overlay::Command::Unreached(_) => "overlay: unreached",
        ;
        // `overlay_alone` covers this.
        overlay::Command::Comes(_) => "overlay: comes",
    }
    /// Coverage marks for the overlay's events.
    linked(overlay::Event) in LINKED {
        overlay::Event::Dial(_) => "overlay: dial",
        overlay::Event::Undial(_) => "overlay: undial",
        overlay::Event::Release(_) => "overlay: release",
        overlay::Event::Measured(..) => "overlay: measured",
    }
    /// Coverage marks for the provider state machine's commands.
    offered(providers::Command) in OFFERED {
        providers::Command::Place(..) => "providers: place",
        providers::Command::Provide(_) => "providers: provide",
        providers::Command::Withdraw(_) => "providers: withdraw",
        providers::Command::Says(_) => "providers: says",
        providers::Command::Seek(_) => "providers: seek",
        providers::Command::Has(..) => "providers: has",
        providers::Command::Forget(_) => "providers: forget",
        ;
        providers::Command::Ttl(_) => "providers: time to live",
    }
    /// Coverage marks for the provider state machine's events.
    found(providers::Event) in FOUND {
        providers::Event::Provided(..) => "providers: provided",
        providers::Event::Sought(_) => "providers: sought",
    }
}
