//! The checks of `quorate doctor` for applications and services.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use quorate_app_host::registry::Registry;
use quorate_core::apps::record::View;
use quorate_core::apps::service::State as ServiceState;
use quorate_core::apps::service::catalog::{Filter, Found};
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::node::cluster::{self, ClusterError, Read};

use super::health::{Members, assess};
use super::status::unreadable_app_status;
use super::{node_names, secrets};
use crate::handles::NodeHandles;
use crate::protocol::CheckDoc;
use crate::protocol::app::AppDoc;

/// Maximum number of findings listed in one check.
const MAX_LISTED: usize = 8;

/// Runs the `apps` and `services` checks against this node's local replica of the registry. A check
/// is omitted if there is nothing to check.
pub(crate) async fn examine(handles: &NodeHandles) -> Vec<CheckDoc> {
    applications(handles).await.into_iter().chain(services(handles).await).collect()
}

async fn applications(handles: &NodeHandles) -> Option<CheckDoc> {
    let cluster = handles.node.cluster();
    let has_leader = cluster.status().await.is_ok_and(|status| status.has_leader());
    // The check `registry` says why etcd cannot be used.
    if !has_leader && cluster.is_external() {
        return None;
    }
    let view = match Registry::new(cluster).heard().await {
        Ok(view) => view,
        // A witness has no registry to read, and runs no applications.
        Err(ClusterError::Refused(cluster::Error::WrongSeat(_))) => return None,
        Err(error) => {
            return Some(CheckDoc::warn("apps", format!("the registry cannot be read: {error}")));
        }
    };
    let (names, members) =
        (node_names(handles).await.unwrap_or_default(), Members::of(handles).await);
    let readable = view.apps().map(|app| assess(&view, &names, &members, app));
    let newer = view.unread().filter(|name| view.app(name).is_none()).map(unreadable_app_status);
    let mut all: Vec<AppDoc> = readable.chain(newer).collect();
    for app in &mut all {
        super::restoring::annotate(&handles.node.cluster(), &view, app).await;
    }
    let exposed = exposed_directories(&handles.data, &view);
    for (doc, (name, app)) in all.iter_mut().zip(view.apps()) {
        doc.warnings.extend(exposed.get(name).map(|other| {
            format!(
                "`{other}` can enter its directory, because their users share a primary group and this \
                 file system has no ACLs: enable them, or give each user its own group"
            )
        }));
        if app.zone.as_ref().is_some_and(|zone| !zone.owns() && !zone.is_witness())
            && let Ok(Some(why)) = secrets::missing(handles, &app.definition, Read::Local).await
        {
            doc.warnings.push(format!("it could not start in this zone, because {why}"));
        }
    }
    (!all.is_empty()).then(|| verdict(&all, has_leader))
}

/// Returns the applications whose directory admits another one's user, each with that other.
fn exposed_directories<'a>(data: &Path, view: &'a View) -> BTreeMap<&'a Name, &'a Name> {
    let mut groups = BTreeMap::<u32, Vec<(&Name, &String)>>::new();
    for (name, app) in view.apps() {
        // With an ACL, the directory stays in root's group.
        let found =
            quorate_platform::fs::metadata(data.join(quorate_app_host::DIR).join(name.as_str()));
        let gid = found.ok().filter(|it| it.uid() == 0 && it.gid() != 0).map(|it| it.gid());
        if let Some((gid, user)) = gid.zip(app.definition.user.as_ref()) {
            groups.entry(gid).or_default().push((name, user));
        }
    }
    let mut exposed = BTreeMap::new();
    for apps in groups.values() {
        for (name, user) in apps {
            exposed.extend(apps.iter().find(|it| it.1 != *user).map(|other| (*name, other.0)));
        }
    }
    exposed
}

fn verdict(all: &[AppDoc], has_leader: bool) -> CheckDoc {
    if !has_leader {
        let finding = "the cluster has no leader, so application status is unknown and singletons stop: quorate cluster status";
        return CheckDoc::warn("apps", finding);
    }
    let state = |app: &AppDoc| {
        format!("{}: {}", app.name, app.why.as_deref().unwrap_or(app.state.as_str()))
    };
    let failures: Vec<String> = all.iter().filter(|app| app.needs_attention()).map(state).collect();
    let mut warnings = Vec::new();
    for app in all.iter().filter(|app| !app.needs_attention()) {
        let is_settled = app.state.is_settled();
        warnings.extend((!is_settled).then(|| state(app)));
        warnings.extend(app.warnings.iter().map(|warning| format!("{}: {warning}", app.name)));
    }
    match (&failures[..], &warnings[..]) {
        ([], []) => {
            CheckDoc::pass("apps", format!("{0} of {0} applications are healthy", all.len()))
        }
        ([], _) => CheckDoc::warn("apps", summary(&warnings, "quorate app status")),
        _ => CheckDoc::fail("apps", summary(&[failures, warnings].concat(), "quorate app status")),
    }
}

/// Runs the `services` check. A failing service is not the node's fault, so the result is at most a
/// warning.
async fn services(handles: &NodeHandles) -> Option<CheckDoc> {
    let has_leader = handles.node.cluster().status().await.is_ok_and(|status| status.has_leader());
    let names = node_names(handles).await.unwrap_or_default();
    let catalog = handles.services.as_ref()?.known();
    let (catalog, everything) = (catalog.borrow(), Filter::default());
    let all: Vec<Found<'_>> = catalog.as_ref()?.find(&everything).collect();
    let describe = |Found { service, instance, .. }: &Found<'_>| {
        let (node, state) = (names.node(instance.node.0), instance.state.as_str());
        format!("{service} on {node} is {state}: {}", instance.why)
    };
    let failing = all.iter().filter(|found| found.instance.state != ServiceState::Passing);
    let first = failing.clone().next().map(|found| found.service);
    let failing: Vec<String> = failing.map(describe).collect();
    match (all.len(), first) {
        (0, _) => None,
        _ if !has_leader => {
            let finding = "the cluster has no leader, so the catalogue may list dead instances";
            Some(CheckDoc::warn("services", finding))
        }
        (count, None) => {
            Some(CheckDoc::pass("services", format!("{count} of {count} instances are passing")))
        }
        (_, Some(service)) => {
            let details = format!("quorate service find {service} --all");
            Some(CheckDoc::warn("services", summary(&failing, &details)))
        }
    }
}

fn summary(findings: &[String], command: &str) -> String {
    let named = findings[..findings.len().min(MAX_LISTED)].join("; ");
    match findings.len().saturating_sub(MAX_LISTED) {
        0 => format!("{named}; for details: {command}"),
        more => format!("{named}; and {more} more: {command}"),
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::apps::definition::{Database, Definition};
    use quorate_core::apps::record::{App, Key, PROBATION, Report, State, Synced, Table, encode};
    use quorate_core::apps::values::{Id, Mode, Span};
    use quorate_core::apps::zone::{Claim, SwitchoverRequest, Zone, ZoneId};
    use quorate_core::machine::NodeId;

    use super::*;
    use crate::app::status::NodeNames;

    fn node(n: u8) -> NodeId {
        NodeId([n; 32])
    }

    /// Runs the `apps` check on an application at build 2 with instances on nodes 1, 2 and so on.
    /// Node 9 is down if `has_dead_node` is set.
    fn doctor(
        change: impl FnOnce(&mut Definition),
        instances: &[(State, u64, u32, &str)],
        has_dead_node: bool,
    ) -> CheckDoc {
        let name: Name = "shop".parse().unwrap();
        let mut definition = Definition::new(name.clone(), vec!["/bin/shop".to_owned()]);
        change(&mut definition);
        let app = App { definition, build: 2, stopped: false, moved: None, zone: None };
        let mut view = View::default();
        let mut put = |key: Key, value: Vec<u8>| view.take(key.text().as_bytes(), Some(&value));
        put(Key::App(name.clone()), encode(&app));
        let mut table = Table::default();
        for (n, (state, build, failures, why)) in (1..).zip(instances.iter().copied()) {
            let (token, priority, why) = (None, None, why.to_owned());
            let report =
                Report { state, build, token, priority, failures, since_ms: 0, why, details: None };
            put(Key::Up(node(n)), b"{}".to_vec());
            put(Key::Report(name.clone(), node(n)), encode(&report));
            table.nodes.push(Id(node(n)));
        }
        put(Key::Table(name.clone()), encode(&table));
        let (primary, members) = (Id(node(1)), [Id(node(1)), Id(node(9))]);
        let synced = Synced::new(1, primary, members.into());
        put(Key::Database(name.clone(), name.clone()), encode(&synced));
        let mut members = Members::default();
        members.unreachable.extend(has_dead_node.then_some(node(9)));
        verdict(&[assess(&view, &NodeNames::default(), &members, (&name, &app))], true)
    }

    #[track_caller]
    fn assert_is(check: &CheckDoc, level: &str, text: &str) {
        let is = match (check.ok, check.warning) {
            (false, _) => "fail",
            (true, true) => "warn",
            (true, false) => "pass",
        };
        assert!(is == level && check.finding.contains(text), "{check:?}");
    }

    #[test]
    fn an_unfinished_handover_needs_attention_and_has_a_remedy() {
        let name: Name = "shop".parse().unwrap();
        let mut zone = Zone::new(ZoneId([1; 16]), String::new());
        let claim = Claim { epoch: 2, zone: ZoneId([2; 16]) };
        zone.gives = Some(SwitchoverRequest { claim, turn: 1 });
        let definition = Definition::new(name.clone(), vec!["/bin/shop".to_owned()]);
        let app = App { definition, build: 1, stopped: false, moved: None, zone: Some(zone) };
        let doc =
            assess(&View::default(), &NodeNames::default(), &Members::default(), (&name, &app));
        assert!(doc.needs_attention(), "{doc:?}");
        assert!(doc.help.is_some_and(|help| help.contains("zone promote shop")));
    }

    #[test]
    fn only_a_healthy_application_passes() {
        use State::{Failed, Ready, Starting};
        let one = |instances: &[_]| doctor(|_| {}, instances, false);
        let ready = (Ready, 2, 0, "");
        assert_is(&one(&[ready]), "pass", "1 of 1");
        assert_is(&one(&[(Ready, 2, 0, PROBATION)]), "pass", "1 of 1");
        assert_is(&one(&[(Ready, 2, 0, "status 503")]), "warn", "status 503");
        assert_is(&one(&[ready, (Failed, 2, 5, "exit code 7")]), "warn", "exit code 7");
        assert_is(&one(&[(Starting, 2, 0, "not ready yet: status 404")]), "warn", "status 404");
        assert_is(&one(&[(Starting, 2, 1, "took longer")]), "fail", "took longer");
        assert_is(&doctor(|_| {}, &[ready], true), "warn", "is unreachable");
        let standby = (State::StandingBy, 2, 0, "");
        assert_is(&doctor(|_| {}, &[ready, standby, standby], true), "pass", "1 of 1");
        assert!(verdict(&[], false).warning);

        let pool = |it: &mut Definition| it.mode = Mode::Pool;
        let paused = doctor(pool, &[(Ready, 1, 0, ""), (Failed, 2, 5, "exit code 7")], false);
        assert_is(&paused, "fail", "the update is paused");
        let database = |it: &mut Definition| {
            let main = Database { path: "main.db".to_owned(), copies: 2, keep: Span(0) };
            it.database.insert(it.name.clone(), main);
        };
        assert_is(
            &doctor(database, &[ready], true),
            "fail",
            "commits to database shop are blocked",
        );
        assert_is(&doctor(database, &[(Starting, 2, 0, "")], true), "fail", "only 1 are up");
    }
}
