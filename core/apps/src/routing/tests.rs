use alloc::string::String;

use super::*;
use crate::definition::ingress::{Delivery, HostName};
use crate::record::{App, Key, encode};

fn read(name: &str, settings: &str) -> Result<Definition, String> {
    let text = format!(r#"{{"name":"{name}","run":["x"],{settings}}}"#);
    let definition: Definition = serde_json::from_str(&text).map_err(|it| it.to_string())?;
    definition.check().map_err(|it| it.to_string()).map(|()| definition)
}

#[test]
fn a_host_name_is_matched_as_browsers_send_it() {
    let definition = read("a", r#""http":{"port":81,"host":"Notes.Example.com."}"#).unwrap();
    assert_eq!(definition.ready, Ready::Tcp(81));
    let [exact, wildcard] = HostName::candidates("NOTES.example.com.:8443");
    assert_eq!(exact, definition.http.unwrap().host[0].as_str());
    assert_eq!(wildcard, "*.example.com");
}

#[test]
fn mistakes_are_named() {
    for (settings, why) in [
        (r#""http":{"port":81,"host":"https://a.example"}"#, "without a scheme"),
        (r#""http":{"port":81,"host":"a.example:443"}"#, "without a scheme"),
        (r#""http":{"port":81,"host":"bücher.example"}"#, "xn--"),
        (r#""http":{"port":81,"host":[]}"#, "1 to 64"),
        (r#""http":{"port":0,"host":"a"}"#, "1 to 65535"),
        (r#""http":{"port":81,"host":"*.example.com"}"#, "your own `certificate`"),
        (r#""tcp":[{"listen":22,"port":22}]"#, "must differ"),
    ] {
        let refusal = read("a", settings).unwrap_err();
        assert!(refusal.contains(why), "{settings}: {refusal}");
    }
}

#[test]
fn a_host_name_or_a_port_has_one_application() {
    let settings = r#""http":{"port":81,"host":"a.example"},"tcp":[{"listen":22,"port":23}]"#;
    let definition = read("a", settings).unwrap();
    let app = App { definition, build: 1, stopped: false, moved: None, zone: None };
    let mut view = View::default();
    view.take(Key::App(app.definition.name.clone()).text().as_bytes(), Some(&encode(&app)));
    assert_eq!(check_unique(&view, &app.definition), Ok(()));
    for other in [r#""http":{"port":82,"host":"A.example"}"#, r#""tcp":[{"listen":22,"port":24}]"#]
    {
        assert!(check_unique(&view, &read("b", other).unwrap()).unwrap_err().0.contains("`a`"));
    }
}

#[test]
fn applications_share_a_program_port_only_if_they_share_no_node() {
    let one = read("a", r#""http":{"port":81,"host":"a.example"}"#).unwrap();
    for (settings, shared) in [
        (r#""http":{"port":81,"host":"b.example"}"#, Some(81)),
        (r#""ready":"tcp:81""#, Some(81)),
        (r#""http":{"port":81,"host":"b.example"},"place":{"apart_from":["a"]}"#, None),
        (r#""tcp":[{"listen":81,"port":82}],"place":{"apart_from":["a"]}"#, Some(81)),
    ] {
        assert_eq!(shared_port(&one, &read("b", settings).unwrap()), shared, "{settings}");
    }
}

#[test]
fn only_a_request_without_effect_is_repeated_and_not_forever() {
    for (method, has_body) in [("POST", false), ("PUT", true), ("DELETE", false), ("GET", true)] {
        assert!(!Delivery::new(method, has_body).on_lost(), "{method}");
    }
    let mut get = Delivery::new("GET", false);
    assert_eq!([(); 3].map(|()| get.on_lost()), [true, true, false]);
}

#[test]
fn only_a_name_that_was_served_without_https_stays_so_until_its_certificate() {
    let definition = read("a", r#""http":{"port":81,"host":"a.example","https":false}"#).unwrap();
    let next = read("a", r#""http":{"port":81,"host":["a.example","b.example"]}"#).unwrap();
    let app = App { definition, build: 1, stopped: false, moved: None, zone: None };
    let (app, update) = crate::update::apply((&app, None), &next, 2).unwrap();
    let mut view = View::default();
    view.take(Key::App(next.name.clone()).text().as_bytes(), Some(&encode(&app)));
    view.take(Key::Update(next.name.clone()).text().as_bytes(), Some(&encode(&update)));
    let host = "a.example".parse().unwrap();
    assert_eq!(plain_hosts(&view, &next.name), [&host]);
    let key = crate::record::deployment::certificate_key(&next.name, &host);
    view.take(key.as_bytes(), Some(br#"{"validity_ms":[1,2]}"#));
    assert!(plain_hosts(&view, &next.name).is_empty());
}

#[test]
fn a_dead_primary_gets_no_request_once_another_node_has_its_lock() {
    let definition = read("a", r#""http":{"port":81,"host":"a.example"}"#).unwrap();
    let name = definition.name.clone();
    let app = App { definition, build: 1, stopped: false, moved: None, zone: None };
    let mut view = View::default();
    view.take(Key::App(name.clone()).text().as_bytes(), Some(&encode(&app)));
    let [old, new] = [1, 2].map(|byte| NodeId([byte; 32]));
    for (node, report, expected) in [
        (old, r#"{"state":"ready","build":1,"token":5}"#, &[old][..]),
        (new, r#"{"state":"starting","build":1,"token":9}"#, &[]),
        (new, r#"{"state":"ready","build":1,"token":9}"#, &[new]),
    ] {
        let reports = view.reports.entry(name.clone()).or_default();
        reports.insert(node, serde_json::from_str(report).unwrap());
        let nodes: Vec<_> = instances(&view, &name).map(|(node, ..)| node).collect();
        assert_eq!(nodes, expected, "after {report}");
    }
}

fn view_of(apps: &[(&str, &str)]) -> View {
    let mut view = View::default();
    for (name, settings) in apps {
        let definition = read(name, settings).unwrap();
        check_unique(&view, &definition).unwrap();
        let app = serde_json::json!({ "build": 1, "definition": definition });
        view.take(Key::App(definition.name).text().as_bytes(), Some(&encode(&app)));
    }
    view
}

#[test]
fn the_longest_path_wins_and_no_path_belongs_to_two_applications() {
    let view = view_of(&[
        ("site", r#""http":{"port":81,"host":"a.test","routes":[{"path":"/live","port":83}]}"#),
        ("blog", r#""http":{"port":82,"host":"a.test","path":"/blog","strip_path":true}"#),
    ]);
    let table = table::Table::of(&view);
    for (path, app, port, forwarded) in [
        ("/", "site", 81, "/"),
        ("/blogs", "site", 81, "/blogs"),
        ("/blog", "blog", 82, "/"),
        ("/%62log/a%2Fb", "blog", 82, "/a%2Fb"),
        ("/blog/../live/1", "site", 83, "/live/1"),
    ] {
        let (rule, got) = table.route("a.test:443", path).unwrap();
        let located = view.app(&rule.app).unwrap().definition.locate(&rule.destination);
        assert_eq!((rule.app.as_str(), located, &*got), (app, Some((None, port)), forwarded));
    }
    let third = read("third", r#""http":{"port":84,"host":"a.test","path":"/live/"}"#).unwrap();
    let refusal = check_unique(&view, &third).unwrap_err().to_string();
    assert!(refusal.contains("`site` already has the host name a.test/live"), "{refusal}");
}

#[test]
fn during_an_update_each_version_gets_a_path_on_its_own_port() {
    let plain = r#""http":{"port":81,"host":"a.test"}"#;
    let routed = r#""http":{"port":81,"host":"a.test","routes":[{"path":"/api","port":82}]}"#;
    let stripping = routed.replace(r#""port":82"#, r#""port":82,"strip_path":true"#);
    for (before, after, ports) in [
        (plain, routed, [Some(81), Some(82)]),
        (routed, plain, [Some(82), Some(81)]),
        (plain, &stripping[..], [None, Some(82)]),
    ] {
        let mut view = view_of(&[("a", before)]);
        let versions = [before, after].map(|it| read("a", it).unwrap());
        let name = &versions[0].name;
        let (app, update) =
            crate::update::apply((view.app(name).unwrap(), None), &versions[1], 2).unwrap();
        view.take(Key::App(name.clone()).text().as_bytes(), Some(&encode(&app)));
        view.take(Key::Update(name.clone()).text().as_bytes(), Some(&encode(&update)));
        let table = table::Table::of(&view);
        let (rule, _) = table.route("a.test", "/api/users").unwrap();
        assert_eq!(versions.each_ref().map(|it| Some(it.locate(&rule.destination)?.1)), ports);
    }
}

#[test]
fn mistakes_in_paths_and_redirects_are_named() {
    for (settings, why) in [
        (r#""path":"/api/*""#, "without a `*`"),
        (r#""strip_path":true"#, "needs a `path`"),
        (r#""routes":[{"path":"/","port":82}]"#, "two destinations"),
        (r#""routes":[{"path":"/a","port":82,"service":"b"}]"#, "only a Compose project"),
        (r#""redirect_from":"a.test""#, "also in `host`"),
        (r#""https":false,"allow_http":true"#, "no use"),
    ] {
        let error = read("a", &format!(r#""http":{{"port":81,"host":"a.test",{settings}}}"#));
        assert!(error.as_ref().is_err_and(|it| it.contains(why)), "{error:?}");
    }
}
