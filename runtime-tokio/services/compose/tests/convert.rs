//! Whole Compose files. The command's own tests use the real validation.

use std::fs;

use quorate_compose::{Application, Conversion, Error, Note, NoteKind, Options, Variables, dotenv};
use tempfile::TempDir;
use toml::{Table, toml};

struct Project(TempDir);

impl Project {
    fn new(compose: &str) -> Project {
        Project(tempfile::tempdir().unwrap()).with("compose.yaml", compose)
    }

    fn with(self, name: &str, text: &str) -> Project {
        fs::write(self.0.path().join(name), text).unwrap();
        self
    }

    fn try_convert(&self) -> Result<Conversion, Error> {
        let mut options = Options::new(self.0.path().join("compose.yaml"), self.0.path().into());
        options.environment.insert("COMPOSE_PROJECT_NAME".into(), "shop".into());
        options.environment.insert("TAG".into(), "7".into());
        quorate_compose::convert(&options, &|text| match text.contains("REFUSED") {
            true => Err("it is refused".to_owned()),
            false => text.parse::<Table>().map(drop).map_err(|error| error.to_string()),
        })
    }

    fn convert(&self) -> Vec<Application> {
        self.try_convert().unwrap().applications
    }

    /// Returns the settings, with `/project` for the project's directory.
    fn settings(&self, application: &Application) -> Table {
        application.text.replace(self.0.path().to_str().unwrap(), "/project").parse().unwrap()
    }
}

#[track_caller]
fn assert_notes(notes: &[Note], kind: NoteKind, expected: &[&str]) {
    let found: Vec<&Note> = notes.iter().filter(|note| note.kind == kind).collect();
    let is_found = |part: &&str| found.iter().any(|note| note.message.contains(part));
    assert!(found.len() == expected.len() && expected.iter().all(is_found), "{found:#?}");
}

#[test]
fn a_service_is_converted_from_its_short_and_its_long_forms() {
    let short = r#"
x-base: &base
  restart: unless-stopped
  user: 1000:1000
services:
  web:
    <<: *base
    image: shop:${TAG}
    entrypoint: /init --
    command: serve "a b" $$HOME
    environment: [A=b=c, TAG, "B=${COLOUR:-red}"]
    ports: ["127.0.0.1:8080:80", "53-54:63-64/udp"]
    volumes: ["data:/data", "./site:/site:ro,z"]
    devices: ["/dev/a:/dev/b:r"]
    mem_limit: 1g
    cpus: 1.5
    stop_signal: quit
    stop_grace_period: 1m30s
    healthcheck: {test: is-up, interval: 10s, timeout: 5s, retries: 4, start_period: 1m}
"#;
    let long = r#"
services:
  web:
    image: shop:7
    user: "1000:1000"
    entrypoint: [/init, --]
    command: [serve, a b, $$HOME]
    environment: {A: b=c, TAG: , B: green}
    ports:
      - {host_ip: 127.0.0.1, published: 8080, target: 80, mode: ingress}
      - {published: 53-54, target: 63-64, protocol: udp}
    volumes:
      - {type: volume, source: data, target: /data, volume: {}}
      - {type: bind, source: x/../site, target: /site, read_only: true, bind: {selinux: z}}
    devices: [{source: /dev/a, target: /dev/b, permissions: r}]
    deploy: {replicas: 1, resources: {limits: {memory: "1073741824", cpus: "1.50"}}}
    stop_signal: SIGQUIT
    stop_grace_period: 90s
    networks: {default: null}
    healthcheck:
      {test: [CMD-SHELL, is-up], interval: 10s, timeout: 5s, retries: 4, start_period: 60s}
"#;
    let expected = toml! {
        name = "web"
        image = "shop:7"
        user = "1000:1000"
        entrypoint = ["/init", "--"]
        args = ["serve", "a b", "$HOME"]
        env = { A = "b=c", TAG = "7", B = "green" }
        ports = ["127.0.0.1:8080:80", "53:63/udp", "54:64/udp"]
        volume = { data = { path = "data" } }
        mounts = ["data:/data", "/project/site:/site:ro,z"]
        devices = ["/dev/a:/dev/b:r"]
        limits = { memory = "1024M", cpu = "150%" }
        stop_signal = "SIGQUIT"
        stop_within = "90s"
        start_within = "2m"
        health = { compose = { run = ["/bin/sh", "-c", "is-up"], every = "10s", within = "5s", failures = 4 } }
    };
    for text in [short, long, &format!("\u{feff}{}", short.replace('\n', "\r\n"))] {
        let project = Project::new(text).with(".env", "TAG=6\nCOLOUR=green");
        let web = &project.convert()[0];
        assert_eq!(project.settings(web), expected);
        assert_notes(&web.notes, NoteKind::LeftOut, &[]);
    }
}

#[test]
fn every_writable_mount_is_replicated_or_reported() {
    let project = Project::new(
        "
services:
  web:
    image: a
    volumes:
      - own:/own
      - ./state/inner:/inner
      - ./state:/state
      - shared:/shared
      - nfs:/nfs
      - ./both/mine:/mine
      - ./settings:/settings
      - /mnt/media:/media
      - /anonymous
      - own:/REFUSED
      - /var/run/docker.sock:/var/run/docker.sock
      - /:/host:ro
      - C:\\data:/windows
  other: {image: a, network_mode: host, volumes: ['shared:/shared:ro', './both:/both']}
  pool: {image: a, network_mode: host, scale: 2, volumes: ['cache:/cache']}
volumes:
  nfs: {driver_opts: {type: nfs}, name: library}
",
    )
    .with("settings", "");
    let [web, other, pool] = &project.convert()[..] else { panic!() };
    assert_eq!(
        project.settings(web)["volume"],
        toml! { own.path = "own"
        state.path = "/project/state" }
        .into()
    );
    let lost = [
        "`shop_shared`: `other` uses it too",
        "`library`: it is `external`",
        "both/mine: `other` writes there too",
        "settings: only directories are replicated",
        "/mnt/media: it is not below",
        "/windows has a Windows path",
        "/anonymous is an anonymous volume",
        "/REFUSED (line 15) is not mounted",
    ];
    assert_notes(&web.notes, NoteKind::NotReplicated, &lost);
    assert_notes(&other.notes, NoteKind::NotReplicated, &["shop_shared", "both: `web` writes"]);
    assert_notes(&pool.notes, NoteKind::NotReplicated, &["only a single instance"]);
    assert_eq!(project.settings(pool)["mounts"], vec!["shop_cache:/cache"].into());
}

#[test]
fn services_share_a_network_and_follow_the_database() {
    let project = Project::new(
        "
services:
  My_Web:
    image: a
    depends_on: {db: {condition: service_healthy}, seed: {condition: service_completed_successfully}}
  cache: {image: redis, volumes: ['cache:/data']}
  db: {image: postgres, volumes: ['db:/data']}
  seed: {image: a}
  debug: {image: a, profiles: [tools]}
  child: {extends: db}
",
    );
    let conversion = project.try_convert().unwrap();
    let [cache, db, web] = &conversion.applications[..] else { panic!() };
    let expected = toml! {
        name = "my-web"
        image = "a"
        after = ["db"]
        network = "shop_default"
        place = { beside = ["db"] }
    };
    assert_eq!(project.settings(web), expected);
    assert!(project.settings(db).contains_key("volume") && !db.text.contains("\nplace"));
    assert_notes(&cache.notes, NoteKind::NotReplicated, &["add a `volume`"]);
    assert_notes(&web.notes, NoteKind::LeftOut, &["the dependency on `seed`"]);
    assert_notes(
        &conversion.notes,
        NoteKind::LeftOut,
        &["runs once", "--profile tools", "extends"],
    );
}

#[test]
fn a_single_service_without_ports_does_not_get_the_network_of_the_host() {
    let project = Project::new("services: {web: {image: a}}");
    assert_eq!(project.settings(&project.convert()[0])["network"], "bridge".into());
}

#[test]
fn unknown_and_refused_settings_are_reported_and_cannot_leave_their_comment() {
    let project = Project::new(
        r#"
include: [more.yaml]
services:
  web:
    image: a
    cap_add: [NET_ADMIN]
    "odd\nsize = 2": 1
    x-note: 1
    user: REFUSED
    command: a && b
    ports: ["80"]
    environment: {"a\nb": "c\n'''", UNKNOWN: }
    deploy: {resources: {limits: {pids: 1}}}
"#,
    )
    .with("compose.override.yaml", "");
    let conversion = project.try_convert().unwrap();
    let web = &conversion.applications[0];
    let left_out = [
        "`cap_add` (line 6)",
        "odd",
        "`user` (line 9): it is refused",
        "from the `&` on",
        "`ports` (line 11)",
        "`UNKNOWN`",
        "`deploy.resources.limits.pids`",
    ];
    assert_notes(&web.notes, NoteKind::LeftOut, &left_out);
    assert_notes(&conversion.notes, NoteKind::LeftOut, &["`include`", "compose.override.yaml"]);
    let settings = project.settings(web);
    assert!(!settings.contains_key("size") && !settings.contains_key("user"));
    assert_eq!(settings["env"]["a\nb"], "c\n'''".into());
}

#[test]
fn an_env_file_is_referred_to_only_if_it_stands_alone() {
    let project = Project::new(
        "
services:
  alone: {image: a, env_file: alone.env}
  dependent: {image: a, env_file: [dependent.env, absent.env], environment: [B=own, UNSET]}
  raw: {image: a, env_file: [{path: alone.env, format: raw}]}
",
    )
    .with("alone.env", "DB_PASSWORD='hunter2'")
    .with("dependent.env", "A=$TAG\nB=file\nUNSET=file");
    let [alone, dependent, raw] = &project.convert()[..] else { panic!() };
    assert_eq!(project.settings(alone)["env_file"], vec!["alone.env"].into());
    assert!(alone.text.contains("# secrets = [\"DB_PASSWORD\"]"));
    assert!(!alone.text.contains("hunter2") && !alone.has_passwords && raw.has_passwords);
    assert_eq!(project.settings(dependent)["env"], toml! { A = "7" B = "own" }.into());
    assert_notes(
        &dependent.notes,
        NoteKind::LeftOut,
        &["`UNSET` has no value", "absent.env does not exist"],
    );
    assert_eq!(project.settings(raw)["env"]["DB_PASSWORD"], "'hunter2'".into());
}

#[test]
fn a_password_with_a_dollar_sign_is_refused_without_quoting_it() {
    let project = Project::new("").with("a.env", "\nPASSWORD=pa$sword");
    let path = project.0.path().join("a.env");
    let error = dotenv::read(&path, &Variables::new(), &mut Variables::new()).unwrap_err();
    let message = error.to_string();
    assert!(message.contains("a.env:2: `PASSWORD` refers") && !message.contains("sword"));
}

#[test]
fn errors_name_the_file_and_the_line() {
    for (text, expected) in [
        ("", "compose.yaml:1: there are no `services`"),
        ("services:\n  a: [", "invalid YAML"),
        ("services:\n  a: 1", "compose.yaml:2: `services.a` must be a mapping"),
        ("services:\n  a:\n    image: ${NO:?why}", "compose.yaml:3: the variable `NO` is required"),
        ("services:\n  a: {image: a, scale: x}", "compose.yaml:2: `scale` must be a whole number"),
        ("services:\n  a_b: {}\n  a-b: {}", "compose.yaml:3: two services would be named `a-b`"),
        ("services:\n  a: {depends_on: [a]}", "compose.yaml:2: `a` can never start"),
    ] {
        let message = Project::new(text).try_convert().unwrap_err().to_string();
        assert!(message.contains(expected), "{text}: {message}");
    }
}

#[test]
fn a_start_period_of_days_or_weeks_is_shortened_with_a_note() {
    for period in ["2h", "1d", "1w"] {
        let check = format!("{{test: is-up, start_period: {period}}}");
        let project =
            Project::new(&format!("services: {{web: {{image: a, healthcheck: {check}}}}}"));
        let notes = &project.convert()[0].notes;
        assert!(notes.iter().any(|it| it.message.contains("shortened to 60m")), "{notes:?}");
    }
}

#[test]
fn the_last_mount_at_a_target_counts() {
    let compose = "
services:
  shop:
    image: shop
    hostname: till-1
    volumes: [old:/data, /cache, /etc/a:/data/, {type: bind, source: /etc/b, target: /cache}]
    secrets: [{source: one, target: key}, {source: two, target: /run/secrets/key}]
secrets: {one: {file: /one}, two: {file: /two}}";
    let project = Project::new(compose);
    let shop = &project.convert()[0];
    let mut mounts: Vec<String> = project.settings(shop)["mounts"].clone().try_into().unwrap();
    mounts.sort();
    assert_eq!(mounts, ["/etc/a:/data/", "/etc/b:/cache", "/two:/run/secrets/key:ro"]);
    assert_notes(&shop.notes, NoteKind::LeftOut, &["`volumes` (line 6)", "`secrets` (line 7)"]);
    assert_eq!(project.settings(shop)["hostname"].as_str(), Some("till-1"));
}

#[test]
fn a_file_that_multiplies_its_size_or_its_work_is_refused() {
    let list = |count: usize, entry: &dyn Fn(usize) -> String| {
        Vec::from_iter((0..count).map(entry)).join(", ")
    };
    let service = |settings: String| format!("services: {{a: {{image: a, {settings}}}}}");
    let services = |settings: String| {
        let others = list(200, &|n| format!("s{n}: *a"));
        format!("services: {{a: &a {{image: a, {settings}}}, {others}}}")
    };
    for (compose, limit) in [
        (service(format!("command: [{}]", list(500, &|_| "$LARGE".into()))), "after substitution"),
        (service(format!("environment: [{}]", list(500, &|_| "LARGE".into()))), "to process"),
        (service(format!("env_file: [{}]", list(500, &|_| ".env".into()))), "to process"),
        (service(format!("env_file: [{}]", list(513, &|_| "none".into()))), "entries in a list"),
        (service("env_file: many.env".into()), "variables in the `env_file`"),
        (services(format!("links: [{}]", list(400, &|n| format!("l{n}")))), "65536 values"),
        (services(format!("volumes: [{}]", list(11, &|n| format!("/a:/{n}")))), "2048 mounts"),
        (
            service(format!("command: '{}'", list(3_000, &|n| format!("$UNSET{n}")))),
            "bytes of notes",
        ),
    ] {
        let project = Project::new(&compose)
            .with(".env", &format!("LARGE={}", "x".repeat(900_000)))
            .with("many.env", &(0..513).map(|n| format!("V{n}=1\n")).collect::<String>());
        let error = project.try_convert().unwrap_err().to_string();
        assert!(error.contains(limit), "{limit}: {error}");
    }
}
