//! A mark for each thing that a parent asks of overlay and providers, and that they tell it.

use quorate_core::{overlay, providers};
use quorate_sim::marks;

marks! {
    /// What an overlay is told. Light nodes have no handshake, so only one that is driven alone hears of a mere connection.
    steered(overlay::Command) in STEERED {
        overlay::Command::Large(_) => "overlay: large",
        overlay::Command::Address(_) => "overlay: address",
        overlay::Command::Met(_) => "overlay: met",
        overlay::Command::Visit(_) => "overlay: visit",
        overlay::Command::Forget(_) => "overlay: forget",
        overlay::Command::Unreached(_) => "overlay: unreached",
        ;
        // `overlay_alone` reaches it.
        overlay::Command::Comes(_) => "overlay: comes",
    }
    /// What an overlay tells.
    linked(overlay::Event) in LINKED {
        overlay::Event::Dial(_) => "overlay: dial",
        overlay::Event::Undial(_) => "overlay: undial",
        overlay::Event::Release(_) => "overlay: release",
        overlay::Event::Measured(..) => "overlay: measured",
    }
    /// What providers are told.
    offered(providers::Command) in OFFERED {
        providers::Command::Place(..) => "providers: place",
        providers::Command::Provide(_) => "providers: provide",
        providers::Command::Withdraw(_) => "providers: withdraw",
        providers::Command::Says(_) => "providers: says",
        providers::Command::Seek(_) => "providers: seek",
        providers::Command::Has(..) => "providers: has",
        providers::Command::Forget(_) => "providers: forget",
    }
    /// What providers tell.
    found(providers::Event) in FOUND {
        providers::Event::Provided(..) => "providers: provided",
        providers::Event::Sought(_) => "providers: sought",
    }
}
