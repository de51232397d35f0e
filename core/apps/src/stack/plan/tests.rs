use alloc::string::ToString;
use alloc::vec;

use quorate_machine::NodeId;

use super::site::{Offer, Reach, choose};
use super::variables::{REPOSITORY, Side, Values, Variables};
use super::*;
use crate::stack::{Service, secret_name};
use crate::values::Name;

const NODES: [NodeId; 2] = [NodeId([1; 32]), NodeId([2; 32])];

/// Each mount is `NAME SERVICE:TARGET`, and may be followed by `ro`, `excluded`, `local` or `external`.
fn stack(mounts: &[&str]) -> Stack {
    let mut plan = Plan { project: "shop".into(), ..Plan::default() };
    let mut stack = Stack::new(secret_name(&"shop".parse().unwrap(), 0));
    for mount in mounts {
        let words: Vec<&str> = mount.split(' ').collect();
        let (kind, place) = match words[0] {
            name if name.starts_with('/') => (Kind::Machine, format!("host{name}")),
            name if name.starts_with('.') => (Kind::Project, format!("project{}", &name[1..])),
            name if words.contains(&"external") => (Kind::External, format!("named/{name}")),
            name => (Kind::Volume, format!("named/{name}")),
        };
        let storage = match () {
            () if words.contains(&"excluded") => Storage::Excluded,
            () if words.contains(&"local") => Storage::Local,
            () => Storage::Replicated,
        };
        let place = (storage == Storage::Replicated).then_some(place);
        let (service, target) = words[1].split_once(':').unwrap();
        let data = Data::new(words[0].into(), kind, storage);
        plan.mount(place.as_deref(), data, (service, target), !words.contains(&"ro"));
        stack.services.insert(service.into(), Service::default());
    }
    stack.plan = Some(plan);
    stack
}

#[derive(Default)]
struct Cluster {
    current: Option<Stack>,
    /// What each node has data in. The second is down if it is `None`.
    first: Vec<&'static str>,
    second: Option<Vec<&'static str>>,
    other: Option<Plan>,
    answers: Answers,
    deploys: u64,
}

impl Cluster {
    fn new() -> Cluster {
        Cluster { second: Some(Vec::new()), ..Cluster::default() }
    }

    /// Returns the topic and the subjects of each question.
    fn deploy(&mut self, mut next: Stack) -> Vec<String> {
        let found = |names: &Vec<&str>| Found {
            occupied: names.iter().map(|it| (it.to_string(), format!("/at/{it}"))).collect(),
            ..Found::default()
        };
        let nodes = [Some(found(&self.first)), self.second.as_ref().map(found)];
        let name: Name = "other".parse().unwrap();
        self.deploys += 1;
        let situation = Situation {
            current: self.current.as_ref(),
            was_removed: false,
            nodes: &NODES.into_iter().zip(nodes.map(|it| (String::new(), it))).collect(),
            eligible: &NODES,
            runs_on: self.current.as_ref().map(|_| NODES[0]),
            here: NODES[0],
            others: &Vec::from_iter(self.other.as_ref().map(|it| (&name, it))),
            deploy: self.deploys,
            answers: &core::mem::take(&mut self.answers),
        };
        match review(&situation, &next) {
            Ok(plan) => {
                next.plan = Some(plan);
                self.current = Some(next);
                Vec::new()
            }
            Err(all) => {
                all.iter().map(|it| format!("{:?} {}", it.topic, it.subjects.join(" "))).collect()
            }
        }
    }

    fn accepts(&mut self, next: Stack) {
        assert_eq!(self.deploy(next), Vec::<String>::new());
    }

    fn plan(&self) -> &Plan {
        self.current.as_ref().unwrap().plan.as_ref().unwrap()
    }
}

#[test]
fn a_project_without_data_has_no_question_and_keeps_its_plan() {
    let mut cluster = Cluster::new();
    let shop = stack(&["shop_db db:/db", "/srv/a web:/a", "./conf web:/conf ro"]);
    cluster.accepts(shop.clone());
    let first = cluster.plan().clone();
    cluster.accepts(shop);
    assert_eq!(*cluster.plan(), first);
}

#[test]
fn one_answer_covers_the_volumes_of_a_project_on_any_node() {
    let mut cluster = Cluster { second: Some(vec!["shop_a", "shop_b"]), ..Cluster::new() };
    let shop = stack(&["shop_a web:/a", "shop_b web:/b"]);
    assert_eq!(cluster.deploy(shop.clone()), ["Original shop"]);
    cluster.answers.takes_over = true;
    assert_eq!(cluster.deploy(shop.clone()), ["Original shop"], "the data is on the other node");
    cluster.answers.without = vec!["shop".into()];
    cluster.accepts(shop.clone());
    cluster.accepts(shop);
}

#[test]
fn a_node_that_is_down_may_have_data() {
    let shop = stack(&["shop_a web:/a", "/srv/a web:/b"]);
    assert_eq!(Cluster::default().deploy(shop), ["Unknown shop_a /srv/a"]);
}

#[test]
fn a_path_with_data_is_copied_from_its_node_by_the_deploy_that_works() {
    let mut cluster = Cluster { second: Some(vec!["/srv/a", "/srv/b"]), ..Cluster::new() };
    let shop = stack(&["/srv/a web:/a", "/srv/a/public proxy:/a ro", "/srv/b web:/b"]);
    assert_eq!(cluster.deploy(shop.clone()), ["Existing /srv/a /srv/b"]);
    cluster.answers.replicate = vec!["/srv".into()];
    cluster.accepts(shop.clone());
    cluster.accepts(shop);
    let copy = cluster.plan().data["host/srv/a"].copy.clone().unwrap();
    assert_eq!((copy.node, copy.deploy), (Some(Id(NODES[1])), 2));
    assert!(copy.is_due(true, Some(1), Some(2)), "a failed attempt has left a copy");
    assert!(!copy.is_due(true, Some(2), Some(2)) && !copy.is_due(true, None, Some(3)));

    cluster.second = Some(vec!["/srv/c"]);
    cluster.answers.replicate = vec!["/srv".into()];
    let more = stack(&["/srv/a web:/a", "/srv/b web:/b", "/srv/c web:/c"]);
    assert_eq!(cluster.deploy(more), ["Elsewhere /srv/c"]);
}

#[test]
fn a_service_does_not_lose_sight_of_its_data() {
    let mut cluster = Cluster::new();
    let shop = stack(&["shop_db db:/rows", "./data/files web:/srv/files"]);
    cluster.accepts(shop.clone());
    let files = "./data/files web:/srv/files";
    assert_eq!(cluster.deploy(stack(&["shop_bd db:/rows", files])), ["LeftBehind shop_db"]);
    assert_eq!(cluster.deploy(stack(&["shop_db db:/row", files])), ["Displaced db:/rows"]);
    assert_eq!(
        cluster.deploy(stack(&["shop_db db:/rows excluded", files])),
        ["LeftBehind shop_db"]
    );
    cluster.accepts(stack(&["shop_db database:/rows", "./data web:/srv"]));

    cluster.answers.without = vec!["db".into()];
    cluster.accepts(stack(&["shop_new database:/rows", "./data web:/srv"]));
    assert_eq!(cluster.plan().displaced_by(&shop), None);
    let earlier = stack(&["shop_db database:/rows"]);
    assert_eq!(cluster.plan().displaced_by(&earlier).unwrap(), "database:/rows");
}

#[test]
fn data_that_was_unmounted_returns_in_place_of_the_machines_older_files() {
    let mut cluster = Cluster { first: vec!["/srv/a"], ..Cluster::new() };
    cluster.answers.replicate = vec!["/srv/a".into()];
    cluster.accepts(stack(&["/srv/a web:/a"]));
    cluster.answers.without = vec!["/srv/a".into()];
    cluster.accepts(stack(&["shop_b web:/b"]));
    cluster.accepts(stack(&["/srv/a web:/a", "shop_b web:/b"]));
    assert_eq!(cluster.plan().data["host/srv/a"].copy.as_ref().unwrap().deploy, 1);
}

#[test]
fn what_would_not_fail_over_needs_an_answer() {
    let other = stack(&["wiki-data web:/a"]).plan;
    let mut cluster = Cluster { first: vec!["/media", "/etc/ssl"], other, ..Cluster::new() };
    cluster.second = Some(vec!["/etc/ssl"]);
    let shop = stack(&[
        "/etc/ssl web:/ssl ro local",
        "/media web:/media ro local",
        "/srv backup:/srv ro local",
        "/srv/a web:/a",
        "disk web:/disk local",
        "nowhere web:/b external",
        "wiki-data web:/c ro external",
    ]);
    let expected = [
        "Uneven /media",
        "Split /srv",
        "Unreplicable disk",
        "External nowhere",
        "OtherStack wiki-data",
    ];
    assert_eq!(cluster.deploy(shop), expected);
}

#[test]
fn a_port_a_variable_and_an_image_do_not_change_by_themselves() {
    let version = |target: u16, password: Variable, image: &str| {
        let mut stack = stack(&["shop_db db:/db"]);
        let db = Service { image: image.into(), keeps_image: true, ..Service::default() };
        stack.services.insert("db".into(), db);
        let plan = stack.plan.as_mut().unwrap();
        plan.ports.insert(format!("{target}/tcp"), Port { service: "db".into(), target });
        plan.variables.insert("PASSWORD".into(), password);
        stack
    };
    let mut cluster = Cluster::new();
    assert_eq!(
        cluster.deploy(version(5432, Variable::Empty, "pg")),
        ["Public db", "EmptyVariable PASSWORD"]
    );
    cluster.accepts(version(22, Variable::Set, "pg@sha256:1"));
    let changed = version(23, Variable::Default, "pg@sha256:2");
    assert_eq!(
        cluster.deploy(changed.clone()),
        ["Upgrade db", "Public db", "LostVariable PASSWORD"]
    );
    cluster.answers = Answers {
        publish: vec!["db".into()],
        without: vec!["PASSWORD".into()],
        pulls: true,
        ..Answers::default()
    };
    cluster.accepts(changed);
    cluster.accepts(version(23, Variable::Default, "pg:17@sha256:3"));
}

#[test]
fn one_answer_covers_many_files() {
    let files = (0..20).map(|it| format!("./app/src/{it} a")).chain(["./app/b".into()]).collect();
    let question = Question::new(Topic::ChangedFile, files, String::new());
    assert_eq!(question.choices()[1].to_string(), "--overwrite ./app/b,./app/src");
    assert!(question.to_string().ends_with("`./app/src/7 a` and 13 more"));
}

#[test]
fn the_site_is_chosen_only_if_it_is_obvious_and_then_stays() {
    let site = |offers: &[(&str, Reach)], remembered: Option<(&str, u16)>| {
        let offer = |(service, reach): &(&str, Reach)| Offer {
            service: service.to_string(),
            port: 80,
            reach: *reach,
        };
        let names: Vec<&str> = offers.iter().map(|(it, _)| *it).chain(["db"]).collect();
        let offers: Vec<Offer> = offers.iter().map(offer).collect();
        choose(&names, &offers, None, remembered).ok().map(|(it, _)| it)
    };
    let [published, exposed, loopback] = [Reach::Published, Reach::Exposed, Reach::Loopback];
    assert_eq!(site(&[("forge", published), ("search", exposed)], None).unwrap(), "forge");
    assert_eq!(site(&[("web", published), ("api", published)], None).unwrap(), "web");
    assert_eq!(site(&[("blog", exposed), ("console", loopback)], None).unwrap(), "blog");
    assert_eq!(site(&[("console", loopback)], None), None);
    assert_eq!(site(&[("app", exposed), ("console", published)], None), None);
    assert_eq!(site(&[("blog", exposed), ("caddy", Reach::Proxy)], None), None);
    assert_eq!(site(&[("blog", exposed), ("web", published)], Some(("blog", 80))).unwrap(), "blog");
    assert_eq!(site(&[("web", published)], Some(("blog", 80))), None);
}

#[test]
fn a_checkout_changes_only_the_variables_that_it_has_changed() {
    let values = |all: &[(&str, &str)]| -> Values {
        all.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    };
    let mut stored = Variables::default();
    stored.merge(".env", "ana", values(&[("A", "1"), ("B", "1"), ("C", "1")]), None).unwrap();
    stored.files.get_mut(".env").unwrap().insert("A".into(), "rotated".into());
    let changed = stored.merge(".env", "ana", values(&[("A", "1"), ("B", "2")]), None).unwrap();
    assert_eq!(changed, ["B", "C"]);
    assert_eq!(stored.of([".env"]), values(&[("A", "rotated"), ("B", "2")]));

    let example = values(&[("A", "changeme"), ("B", "2")]);
    assert_eq!(stored.merge(".env", "ben", example.clone(), None).unwrap_err().detail, "A");
    stored.merge(".env", "ben", example.clone(), Some(Side::Cluster)).unwrap();
    stored.merge(".env", "ben", example.clone(), None).unwrap();
    assert_eq!(stored.of([".env"])["A"], "rotated");
    assert_eq!(stored.merge(".env", REPOSITORY, example, None).unwrap_err().detail, "A");
}

#[test]
fn an_uncommitted_value_needs_no_answer_and_outlasts_a_clone() {
    let values = |value: &str| -> Values { [("A".into(), value.into())].into() };
    let mut stored = Variables::default();
    stored.merge(".env", REPOSITORY, values("changeme"), None).unwrap();
    stored.branch_off(".env", "ana");
    stored.merge(".env", "ana", values("real"), None).unwrap();
    stored.merge(".env", REPOSITORY, values("changeme"), None).unwrap();
    assert_eq!(stored.of([".env"]), values("real"));
}

#[test]
fn a_renamed_service_does_not_start_empty_while_another_mounts_its_data() {
    let mut cluster = Cluster::new();
    cluster.accepts(stack(&["rows db:/db", "rows dump:/source"]));
    assert_eq!(cluster.deploy(stack(&["new pg:/db", "rows dump:/source"])), ["Displaced db:/db"]);
    cluster.accepts(stack(&["rows pg:/db", "new replica:/db", "rows dump:/source"]));
}
