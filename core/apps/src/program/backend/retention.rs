//! How long a node keeps the containers of a program that has stopped.
//!
//! A restart uses them again, with what they have written outside their mounts. Once the program has run
//! elsewhere, those files are older than its data, and must not return.

use quorate_machine::NodeId;

use crate::record::{Report, State, View};
use crate::values::{Id, Mode, Name};

/// Returns whether a singleton has run on another node since it ran on `me` under `token`.
#[must_use]
pub fn has_run_elsewhere(view: &View, name: &Name, me: NodeId, token: u64) -> bool {
    let Some(app) = view.app(name).filter(|it| it.definition.mode == Mode::Singleton) else {
        return false;
    };
    let synced = app.definition.database.keys().filter_map(|it| view.synced(name, it));
    let is_ready = |(_, it): &(NodeId, &Report)| it.state == State::Ready;
    let ready =
        view.reports(name).filter(is_ready).filter_map(|(node, it)| Some((node, it.token?)));
    let mut runs = synced.map(|it| (it.primary.0, it.token)).chain(ready);
    runs.any(|(node, later)| node != me && later > token)
}

/// Returns whether `me` keeps the containers that last ran there under `token`.
#[must_use]
pub fn keeps_containers(view: &View, name: &Name, me: NodeId, token: u64) -> bool {
    let Some(app) = view.app(name) else { return view.is_unread(name) };
    let table = view.table(name);
    let is_replaced =
        app.definition.mode != Mode::Singleton && !table.is_empty() && !table.contains(&Id(me));
    app.definition.images().next().is_some()
        && app.zone.as_ref().is_none_or(|zone| zone.owns())
        && !is_replaced
        && !has_run_elsewhere(view, name, me, token)
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::record::Key;

    const ME: NodeId = NodeId([1; 32]);
    const OTHER: NodeId = NodeId([2; 32]);

    fn name() -> Name {
        "cache".parse().unwrap()
    }

    fn view(settings: &str, records: &[(Key, &str)]) -> View {
        let app = format!(r#"{{"definition":{{"name":"cache",{settings}}},"build":1}}"#);
        let mut view = View::default();
        view.take(Key::App(name()).text().as_bytes(), Some(app.as_bytes()));
        assert!(view.app(&name()).is_some());
        for (key, value) in records {
            view.take(key.text().as_bytes(), Some(value.as_bytes()));
        }
        view
    }

    #[test]
    fn containers_stay_until_a_later_run_elsewhere() {
        let keeps = |node, state: &str, token: u64| {
            let report = format!(r#"{{"state":"{state}","build":1,"token":{token}}}"#);
            let view = view(r#""image":"a:1""#, &[(Key::Report(name(), node), &report)]);
            keeps_containers(&view, &name(), ME, 7)
        };
        assert!(!keeps(OTHER, "ready", 8));
        assert!(keeps(ME, "ready", 8) && keeps(OTHER, "starting", 8));
        assert!(keeps(OTHER, "ready", 6), "a view from before this node's run");
    }

    #[test]
    fn containers_go_with_their_application_and_their_place_in_a_pool() {
        let keeps = |view: View| keeps_containers(&view, &name(), ME, 0);
        assert!(!keeps(View::default()) && !keeps(view(r#""run":["/a"]"#, &[])));
        let pool = r#""image":"a:1","mode":"pool","count":1"#;
        let placed_on = |node: NodeId| {
            keeps(view(pool, &[(Key::Table(name()), &format!(r#"{{"nodes":["{node}"]}}"#))]))
        };
        assert!(keeps(view(pool, &[])) && placed_on(ME) && !placed_on(OTHER));
    }
}
