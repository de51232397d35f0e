//! The page's section on scrubbing and damaged files.

use quorate_control::date::utc;
use quorate_control::protocol::scrub::DamageState;
use quorate_control::scrub::summary;

use super::html::Html;
use super::view::View;

/// Maximum number of damaged files that are displayed.
const SHOWN_FILES: usize = 10;

pub(super) fn scrub(html: &mut Html, view: &View) {
    let Some(status) = &view.status.scrub else { return };
    html.raw("<section id=\"scrub\"><h2>Scrubbing</h2><p>").text(summary(status)).raw(".</p>");
    let repaired = status.damage.iter().rev().filter(|it| it.state == DamageState::Repaired);
    for damage in status.unrepaired().chain(repaired).take(SHOWN_FILES) {
        html.raw("<p>").text(utc(damage.changed_ms)).raw(", ").text(damage.state.as_str());
        html.raw(": ").sentence(&damage.describe()).raw("</p>");
    }
    html.raw("</section>");
}
