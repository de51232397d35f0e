use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use quorate_apps::stack::Stack;
use serde_json::{Value as Json, json};

use crate::delivery::{self, Outcome};
use crate::{
    Draft, Error, Image, OWN_DIRECTORY, Options, Permissions, Place, Project, Reading, Site,
};

fn options(all: &[(&str, &str)]) -> Options {
    all.iter().map(|(key, value)| ((*key).to_owned(), vec![(*value).to_owned()])).collect()
}

fn draft_at(
    directory: &str,
    mut model: Json,
    given: &[(&str, &str)],
    running: Option<&Stack>,
) -> Result<Draft, Error> {
    model["name"] = json!("shop");
    Draft::new(
        &Reading::new(model, directory.into()),
        &"shop".parse().unwrap(),
        &options(given),
        running,
    )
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
    for (target, source) in sources(&model, "web") {
        let is_named = named.iter().any(|it| it.what.ends_with(&format!("mounts at {target}")));
        assert_ne!(source.starts_with("/v$$/"), is_named, "{target} from {source}");
    }
    assert_eq!(sources(&model, "web")["/image"], "/v$$/anonymous/web/%2Fimage");
    assert!(!sources(&model, "cron").contains_key("/image"), "it has that of `web`");
    let at_risk: Vec<&str> =
        named.iter().filter(|it| it.remedy.is_some()).map(|it| &*it.what).collect();
    assert_eq!(at_risk, ["the machine's /srv/photos, which `web` mounts at /photos"]);
}

#[test]
fn no_name_is_shared_with_another_stack_and_the_engine_restarts_nothing() {
    let model =
        render(&draft(every_kind_of_mount("/home/a/shop"), &[("exclude", "cache")]).project, &[]);
    assert!(!model.to_string().contains(r#""name":"fixed"#), "{model}");
    let web = &model["services"]["web"];
    assert_eq!(web["container_name"], Json::Null);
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
        matches!(choose(proxy), Err(Error::WhichWeb(all)) if all[0] == "blog:2368" && all[1].starts_with("caddy:80 ("))
    );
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
    assert_eq!(render(&draft.project, &[])["services"]["web"]["ports"], json!([port(2222, 22)]));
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
        let http =
            draft_at("/a", model.clone(), given, first.stack.as_ref()).unwrap().definition.http;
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
fn a_variable_that_has_lost_its_value_is_refused() {
    let draft = |unset: &[&str], running: Option<&Stack>| {
        let mut reading =
            Reading::new(json!({ "services": { "a": { "image": "a" } } }), "/a".into());
        reading.unset = unset.iter().map(|it| (*it).to_owned()).collect();
        Draft::new(&reading, &"a".parse().unwrap(), &Options::new(), running)
    };
    let running = draft(&["OPTIONAL"], None).unwrap().definition.stack;
    assert!(draft(&["OPTIONAL"], running.as_ref()).is_ok());
    let refused = draft(&["OPTIONAL", "PASSWORD"], running.as_ref());
    assert!(matches!(refused, Err(Error::Unset(names)) if names == ["PASSWORD"]));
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

/// A volume with one place, `./conf`.
struct Volume {
    directory: tempfile::TempDir,
    project: Project,
    versions: usize,
}

impl Volume {
    fn new(is_writable: bool) -> Volume {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir_all(directory.path().join("volume/project/conf")).unwrap();
        fs::create_dir(directory.path().join("volume").join(OWN_DIRECTORY)).unwrap();
        let shipped = Some(Permissions::of(&directory.path().metadata().unwrap()));
        let mut project = Project::default();
        project.places.insert(
            "project/conf".into(),
            Place::Beside { path: "./conf".into(), is_writable, shipped },
        );
        Volume { directory, project, versions: 0 }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("volume/project/conf").join(name)
    }

    fn deploy(&mut self, files: &[(&str, &str)]) -> Result<Outcome, Error> {
        self.versions += 1;
        let artifact = self.directory.path().join(self.versions.to_string());
        for (name, text) in files {
            let path = artifact.join("project/conf").join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let volume = self.directory.path().join("volume");
        let outcome = delivery::due(&self.project, &artifact, &volume)?.pop().unwrap().perform()?;
        assert!(delivery::due(&self.project, &artifact, &volume)?.is_empty());
        Ok(outcome)
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.path(name)).ok()
    }
}

#[test]
fn configuration_follows_each_deploy() {
    for is_writable in [false, true] {
        let mut volume = Volume::new(is_writable);
        assert_eq!(volume.deploy(&[("a", "1"), ("old/b", "1")]).unwrap(), Outcome::Update);
        assert_eq!(volume.deploy(&[("a", "1"), ("old/b", "1")]).unwrap(), Outcome::Current);
        assert_eq!(volume.deploy(&[("a", "2")]).unwrap(), Outcome::Update);
        assert_eq!(volume.read("a").unwrap(), "2");
        assert_eq!(volume.read("old/b").is_some(), is_writable);
    }
}

#[test]
fn a_take_over_keeps_what_the_services_have_left() {
    let mut volume = Volume::new(true);
    volume.project.is_taken_over = true;
    ["photo", "settings"].iter().for_each(|name| fs::write(volume.path(name), "theirs").unwrap());
    volume.deploy(&[("lock", "1"), ("photo", "theirs"), ("settings", "theirs")]).unwrap();
    assert_eq!(volume.read("lock"), None);
    assert_eq!(volume.deploy(&[("settings", "new")]).unwrap(), Outcome::Update);
    assert_eq!(["photo", "settings"].map(|it| volume.read(it).unwrap()), ["theirs", "new"]);
    assert_eq!(volume.read("../../replaced/project/conf/settings").unwrap(), "theirs");
}

#[test]
fn a_private_file_stays_private() {
    let mut volume = Volume::new(false);
    let mut permissions = Permissions::of(&volume.path("").metadata().unwrap());
    permissions.mode = 0o600;
    volume.project.private.insert("project/conf/key".into(), permissions);
    volume.deploy(&[("key", "1"), ("certificate", "1")]).unwrap();
    let mode = |name| Permissions::of(&volume.path(name).metadata().unwrap()).mode;
    assert_eq!(["key", "certificate"].map(mode), [0o600, 0o644]);
}

#[test]
fn data_is_never_mixed_with_a_developers_copy() {
    let mut volume = Volume::new(true);
    volume.deploy(&[("table", "seed"), ("index", "seed")]).unwrap();
    fs::write(volume.path("table"), "rows").unwrap();
    let outcome = volume.deploy(&[("table", "seed"), ("index", "laptop"), ("log", "laptop")]);
    assert_eq!(outcome.unwrap(), Outcome::Conflict("./conf/table".into()));
    assert_eq!([volume.read("index"), volume.read("log")], [Some("seed".into()), None]);

    let mut begun_empty = Volume::new(true);
    fs::write(begun_empty.path("table"), "rows").unwrap();
    assert!(matches!(begun_empty.deploy(&[("table", "laptop")]).unwrap(), Outcome::Conflict(_)));
}

#[test]
fn a_file_that_a_service_has_added_protects_the_others_until_the_user_decides() {
    let mut volume = Volume::new(true);
    volume.deploy(&[("app.db", "seed"), ("old", "1")]).unwrap();
    fs::write(volume.path("app.db-wal"), "rows").unwrap();
    let outcome = volume.deploy(&[("app.db", "laptop")]).unwrap();
    assert_eq!(outcome, Outcome::Conflict("./conf/app.db-wal".into()));
    assert_eq!(volume.read("app.db").unwrap(), "seed");

    fs::write(volume.path("app.db"), "rows").unwrap();
    volume.project.overwritten.insert("project/conf".into());
    assert_eq!(volume.deploy(&[("app.db", "laptop")]).unwrap(), Outcome::Update);
    let found = ["app.db", "app.db-wal", "old"].map(|it| volume.read(it));
    assert_eq!(found, [Some("laptop".into()), Some("rows".into()), None]);
}

#[test]
fn a_services_link_is_not_followed() {
    let mut volume = Volume::new(true);
    volume.deploy(&[("sub/a", "1")]).unwrap();
    let outside = volume.directory.path().join("outside");
    fs::rename(volume.path("sub"), &outside).unwrap();
    std::os::unix::fs::symlink(&outside, volume.path("sub")).unwrap();
    assert!(matches!(volume.deploy(&[("sub/a", "2")]).unwrap(), Outcome::Conflict(_)));
    assert_eq!(fs::read_to_string(outside.join("a")).unwrap(), "1");
    let root = volume.directory.path().join("volume");
    assert!(delivery::create_parents(&root, Path::new("project/conf/sub/new")).is_err());
}

#[test]
fn a_rollback_repairs_an_interrupted_delivery() {
    let mut volume = Volume::new(false);
    volume.deploy(&[("a", "1"), ("b", "1")]).unwrap();
    let artifact = volume.directory.path().join("broken/project/conf");
    fs::create_dir_all(&artifact).unwrap();
    ["a", "b"].iter().for_each(|name| fs::write(artifact.join(name), "2").unwrap());
    let root = volume.directory.path();
    let delivery =
        delivery::due(&volume.project, &root.join("broken"), &root.join("volume")).unwrap().pop();
    fs::remove_file(artifact.join("b")).unwrap();
    assert!(delivery.unwrap().perform().is_err());
    assert_eq!(volume.read("a").unwrap(), "2");
    assert_eq!(volume.deploy(&[("a", "1"), ("b", "1")]).unwrap(), Outcome::Update);
    assert_eq!(volume.read("a").unwrap(), "1");
}
