use std::collections::BTreeMap;

use quorate_apps::definition::Definition;
use quorate_apps::stack::plan::{Kind, Storage, Topic};
use serde_json::{Value as Json, json};

use crate::{
    Checkout, Draft, Earlier, Error, Image, ImageVolumes, Options, Project, Reading, Site,
};

mod files;
mod variables;

fn options(all: &[(&str, &str)]) -> Options {
    all.iter().map(|(key, value)| ((*key).to_owned(), vec![(*value).to_owned()])).collect()
}

fn draft_at(
    directory: &str,
    mut model: Json,
    given: &[(&str, &str)],
    running: Option<&Definition>,
) -> Result<Draft, Error> {
    model["name"] = json!("shop");
    let reading = Reading::new(model, Checkout::without_repository(directory.into()));
    let earlier = Earlier { definition: running.cloned(), has_worked: true, ..Earlier::default() };
    Draft::new(&reading, &"shop".parse().unwrap(), &options(given), &earlier)
}

fn draft(model: Json, given: &[(&str, &str)]) -> Draft {
    draft_at("/home/a/shop", model, given, None).unwrap()
}

fn render(project: &Project, volumes: &[(&str, &str)]) -> Json {
    let image = |path: &str| Image { name: "pinned".into(), volumes: vec![path.into()] };
    let images =
        volumes.iter().map(|(service, path)| ((*service).to_owned(), image(path))).collect();
    let site = Site {
        name: "own",
        volume: "/v$".as_ref(),
        secrets: "/s".as_ref(),
        cgroup: "/c",
        images: &images,
    };
    serde_json::from_slice(&project.render(&site).file).unwrap()
}

/// Returns the source of each of a service's mounts by its target.
fn sources(model: &Json, service: &str) -> BTreeMap<String, String> {
    let mounts = model["services"][service]["volumes"].as_array().unwrap().iter();
    let text = |value: &Json| value.as_str().unwrap_or_default().to_owned();
    mounts.map(|it| (text(&it["target"]), text(&it["source"]))).collect()
}

fn port(published: u16, target: u16) -> Json {
    json!({ "published": published.to_string(), "target": target, "protocol": "tcp" })
}

fn every_kind_of_mount(directory: &str) -> Json {
    json!({
        "services": {
            "web": { "image": "web", "restart": "always", "container_name": "site", "networks": { "default": null }, "volumes": [
                { "type": "volume", "source": "uploads", "target": "/uploads" },
                { "type": "volume", "source": "cache", "target": "/cache" },
                { "type": "volume", "source": "nas", "target": "/nas" },
                { "type": "volume", "target": "/anonymous" },
                { "type": "bind", "source": format!("{directory}/data"), "target": "/data" },
                { "type": "bind", "source": "/var/run/docker.sock", "target": "/socket" },
                { "type": "bind", "source": "/srv/photos", "target": "/photos" },
            ]},
            "cron": { "image": "web", "volumes_from": ["web:ro"], "depends_on": { "web": {} } },
        },
        "volumes": {
            "uploads": { "name": "fixed" },
            "cache": { "name": "fixed-cache" },
            "nas": { "driver_opts": { "type": "nfs" } },
        },
        "networks": { "default": { "name": "fixed" } },
    })
}

#[test]
fn every_mount_is_in_the_volume_or_is_named() {
    let draft = draft(every_kind_of_mount("/home/a/shop"), &[("exclude", "cache")]);
    let model = render(&draft.project, &[("web", "/image/"), ("cron", "/image")]);
    let named: Vec<_> = draft.definition.stack.unwrap().local;
    let mut mounts = sources(&model, "web");
    assert!(mounts.remove("/.quorate-lease").is_some(), "the lease is not the user's data");
    for (target, source) in mounts {
        let is_named = named.iter().any(|it| it.what.ends_with(&format!("mounts at {target}")));
        assert_ne!(source.starts_with("/v$$/"), is_named, "{target} from {source}");
    }
    assert_eq!(sources(&model, "web")["/image"], "/v$$/anonymous/web/%2Fimage");
    assert!(!sources(&model, "cron").contains_key("/image"), "it has that of `web`");
    assert_eq!(sources(&model, "web")["/photos"], "/v$$/host/srv/photos");
}

#[test]
fn no_volume_is_shared_with_another_stack_and_the_engine_restarts_nothing() {
    let model =
        render(&draft(every_kind_of_mount("/home/a/shop"), &[("exclude", "cache")]).project, &[]);
    assert!(!model["volumes"].to_string().contains(r#""name":"fixed"#), "{model}");
    let web = &model["services"]["web"];
    assert_eq!(web["container_name"], "site");
    assert_eq!(web["networks"]["default"]["aliases"], json!(["site"]));
    assert_eq!(web["restart"], "no");
    assert_eq!(web["labels"]["quorate.restart"], r#""always""#);
}

#[test]
fn every_checkout_gives_the_same_project() {
    let [one, other] = ["/home/a/shop", "/ci/7"]
        .map(|it| draft_at(it, every_kind_of_mount(it), &[], None).unwrap());
    assert_eq!(one.project, other.project);
    assert_eq!(one.definition, other.definition);
    assert_eq!(Project::decode(&one.project.encode(1 << 16).unwrap()).unwrap(), one.project);
    assert!(matches!(one.project.encode(10), Err(Error::TooLarge(10))));
}

#[test]
fn the_web_service_is_chosen_only_if_it_is_obvious() {
    let choose = |services: Json| {
        let draft = draft_at("/a", json!({ "services": services }), &[("host", "a.example")], None);
        draft
            .map(|it| (it.definition.stack.unwrap().web.unwrap(), it.definition.http.unwrap().port))
    };
    let with = |ports: Json| json!({ "image": "a", "ports": ports });
    let forge = json!({ "forge": with(json!([port(3000, 3000), port(222, 22)])), "db": with(json!([port(5432, 5432)])) });
    assert_eq!(choose(forge).unwrap(), ("forge".into(), 3000));
    let two =
        json!({ "web": with(json!([port(1, 3000)])), "streaming": with(json!([port(2, 4000)])) });
    assert_eq!(choose(two).unwrap(), ("web".into(), 3000));
    let proxy = json!({ "caddy": with(json!([port(80, 80), port(443, 443)])), "blog": { "image": "a", "expose": ["2368"] } });
    assert!(
        matches!(choose(proxy), Err(Error::Questions(all)) if all[0].subjects == ["blog:2368", "caddy:80"])
    );
    let private = json!({ "host_ip": "127.0.0.1", "published": "8081", "target": 8080 });
    let console = json!({ "console": with(json!([private])), "blog": { "image": "a" } });
    assert!(matches!(choose(console), Err(Error::Questions(all)) if all[0].topic == Topic::Site));
}

#[test]
fn an_optional_dependency_on_an_inactive_service_is_dropped() {
    let awaited = json!({ "db": {}, "analytics": { "required": false } });
    let model = json!({ "services": { "web": { "image": "a", "depends_on": awaited }, "db": { "image": "b" } } });
    let file = render(&draft(model, &[]).project, &[]);
    assert_eq!(file["services"]["web"]["depends_on"], json!({ "db": {} }));
}

#[test]
fn a_sidecar_is_replaced_with_its_service_and_stopped_first() {
    let after = |restart| json!({ "image": "a", "depends_on": { "db": { "restart": restart } } });
    let model = json!({ "services": { "db": { "image": "a" }, "sidecar": after(true), "web": after(false) } });
    assert_eq!(draft(model, &[]).project.with_attached(|it| it == "db"), ["sidecar", "db"]);
}

#[test]
fn the_served_port_is_not_published() {
    let model = json!({ "services": { "web": { "image": "a", "ports": [port(8080, 80), port(443, 443), port(2222, 22)] } } });
    let draft = draft(model, &[("host", "a.example")]);
    assert_eq!(render(&draft.project, &[])["services"]["web"]["ports"], json!([]));
    assert_eq!(Vec::from_iter(draft.project.published.iter().map(|it| it.target)), [22]);
    assert_eq!(
        Vec::from_iter(&draft.definition.stack.unwrap().services["web"].ports),
        ["2222/tcp"]
    );
}

#[test]
fn options_last_until_the_file_or_an_option_replaces_them() {
    let model = json!({ "services": { "web": { "image": "a", "ports": [port(1, 80)] } } });
    let first = draft(model.clone(), &[("host", "a.example")]).definition;
    let host = |model: &Json, given| {
        let http = draft_at("/a", model.clone(), given, Some(&first)).unwrap().definition.http;
        http.map(|it| it.host[0].to_string())
    };
    assert_eq!(host(&model, &[]).unwrap(), "a.example");
    assert_eq!(host(&model, &[("host", "")]), None);
    let mut named = model.clone();
    named["x-quorate"] = json!({ "host": "b.example" });
    assert_eq!(host(&named, &[]).unwrap(), "b.example");
    assert_eq!(host(&named, &[("host", "c.example")]).unwrap(), "c.example");
    named["x-quorate"] = json!({ "hots": "b.example" });
    assert!(
        draft_at("/a", named, &[], None).unwrap_err().to_string().contains("unknown key `hots`")
    );
}

#[test]
fn answers_add_up() {
    let model = json!({ "services": { "web": { "image": "a" } }, "x-quorate": { "keep": "./a" } });
    let mut running = None;
    let mut deploy = |given: &[(&str, &str)]| {
        let draft = draft_at("/a", model.clone(), given, running.as_ref()).unwrap();
        running = Some(draft.definition);
        draft.keep
    };
    deploy(&[("keep", "./b")]);
    assert_eq!(deploy(&[("keep", "./c")]), ["./a", "./b", "./c"]);
    assert_eq!(deploy(&[("overwrite", "b/")]), ["./a", "./c"]);
    assert_eq!(deploy(&[("keep", "")]), ["./a"]);
}

#[test]
fn a_volume_is_identified_by_its_name_on_the_engine() {
    let place = |key: &str, name: &str, running: Option<&Definition>| {
        let mount = json!({ "type": "volume", "source": key, "target": "/rows" });
        let model = json!({ "services": { "db": { "image": "a", "volumes": [mount] } }, "volumes": { key: { "name": name } } });
        draft_at("/a", model, &[], running).unwrap().project.mounts().remove(0).source
    };
    assert_eq!(place("rows", "shop_rows", None), "volumes/rows");
    assert_eq!(place("database", "shop_rows", None), "volumes/rows");
    assert_eq!(place("rows", "fixed", None), "named/fixed");

    let mut released = draft(json!({ "services": { "db": { "image": "a" } } }), &[]).definition;
    released.stack.as_mut().unwrap().data.insert("named/shop_rows".into());
    assert_eq!(place("database", "shop_rows", Some(&released)), "named/shop_rows");
}

#[test]
fn services_that_share_data_go_on_sharing_it() {
    let bind = |source: &str, target: &str, read_only| json!({ "type": "bind", "source": source, "target": target, "read_only": read_only });
    let volume = |source: &str, target: &str| json!({ "type": "volume", "source": source, "target": target });
    let model = json!({
        "services": {
            "app": { "image": "a", "volumes": [bind("/srv/media", "/media", false), volume("cache", "/cache"), bind("/srv/logs", "/logs", false)] },
            "web": { "image": "a", "volumes": [bind("/srv/media/public", "/public", true), volume("cache", "/tmp"), volume("bound", "/bound")] },
            "workers": { "image": "b", "scale": 2 },
        },
        "volumes": {
            "cache": { "name": "shop_cache" },
            "bound": { "name": "shop_bound", "driver_opts": { "type": "none", "o": "bind", "device": "/srv/media/bound" } },
        },
    });
    let mut model = model;
    model["x-quorate"] = json!({ "exclude": ["app:/cache", "/srv"], "replicate": "/srv/media" });
    let project = draft(model, &[]).project;
    let web = sources(&render(&project, &[]), "web");
    assert_eq!(
        [&web["/public"], &web["/bound"], &web["/tmp"]],
        ["/v$$/host/srv/media/public", "/v$$/host/srv/media/bound", "cache"]
    );

    let data =
        project.planned_data(&ImageVolumes::from([("workers".into(), vec!["/spool".into()])]));
    let others = data
        .values()
        .filter(|it| !it.is_replicated())
        .map(|it| (it.name.as_str(), it.kind, it.storage));
    let expected = [
        ("/srv/logs", Kind::Machine, Storage::Excluded),
        ("cache", Kind::Volume, Storage::Excluded),
        ("workers:/spool", Kind::Anonymous, Storage::Local),
    ];
    assert_eq!(others.collect::<Vec<_>>(), expected);
}

#[test]
fn a_release_follows_the_database_and_precedes_its_own_image() {
    let services = json!({
        "db": { "image": "pg" },
        "web": { "image": "shop" },
        "worker": { "image": "shop" },
        "proxy": { "image": "nginx", "depends_on": { "web": {} } },
    });
    assert_eq!(draft(json!({ "services": services }), &[]).project.before_release("web"), ["db"]);
}
