//! `quorate app import`, and `env_file` in a definition.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::{Value as Json, json};

use crate::process::{Done, TestNode, quorate};

const COMPOSE: &str = r#"
name: shop
services:
  web:
    image: shop:7
    entrypoint: []
    command: serve --fast
    env_file: web.env
    environment: {COLOUR: green, QUORATE_TOKEN: reserved}
    ports: ["8080:80", "9000-9100:9000-9100"]
    devices: [/dev/null, nvidia.com/gpu=all]
    stop_signal: SIGKILL
    depends_on: [db]
  db:
    image: postgres:17
    environment: [POSTGRES_PASSWORD=hunter2]
    volumes: ["data:/var/lib/postgresql/data:z"]
    healthcheck: {test: [CMD, pg_isready]}
"#;

/// Writes the Compose project into `project` in the node's home, and returns the home.
fn project(node: &TestNode) -> &Path {
    let home = node.data.parent().unwrap();
    fs::create_dir(home.join("project")).unwrap();
    fs::write(home.join("project/compose.yaml"), COMPOSE).unwrap();
    fs::write(home.join("project/web.env"), "\u{feff}export COLOUR=red\r\nNAME='a $b' # c\r\n")
        .unwrap();
    home
}

fn import(node: &TestNode, args: &[&str]) -> Done {
    let mut command = quorate(&node.data, &["app", "import"]);
    Done::of(&command.args(args).current_dir(node.data.parent().unwrap()).output().unwrap())
}

#[test]
fn imported_definitions_are_accepted_and_refused_settings_are_named() {
    let mut node = TestNode::new();
    // This node only stores the definitions: it must not use the machine's container engine.
    node.start_as(|mut up| {
        up.env("QUORATE_APPS", "false").env("DOCKER_HOST", "unix:///nonexistent/engine.sock");
        up
    });
    node.run(&["cluster", "init"]).ok();
    let home = project(&node);
    let report = import(&node, &["project", "--output", "project"]).ok();
    for left_out in ["`stop_signal` (line 12)", "`ports` (line 10)", "nvidia", "`QUORATE_TOKEN`"] {
        let is_named = |line: &str| line.starts_with("  left out:") && line.contains(left_out);
        assert!(report.lines().any(is_named), "{left_out}: {report}");
    }
    assert!(report.ends_with("apply project/db.toml\n  quorate app apply project/web.toml\n"));
    assert!(report.contains("POSTGRES_PASSWORD") && !report.contains("hunter2"), "{report}");
    let mode = fs::metadata(home.join("project/db.toml")).unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0);

    let [db, web] = ["db", "web"].map(|name| {
        let file = home.join(format!("project/{name}.toml"));
        node.run(&["app", "apply", file.to_str().unwrap()]).ok();
        toml::from_str::<Json>(&node.run(&["app", "show", name]).ok()).unwrap()
    });
    assert_eq!(db["volume"]["data"]["path"], json!("data"));
    assert_eq!(db["mounts"], json!(["data:/var/lib/postgresql/data:z"]));
    let variables = json!({ "COLOUR": "green", "COMPOSE_IMPORTED_FROM": "shop" });
    assert_eq!(web["env"], variables);
    assert_eq!(web["sealed_env"]["names"], json!(["NAME"]));
    assert_eq!(web["entrypoint"], json!([]));
    assert_eq!(web["devices"], json!(["/dev/null"]));
    assert_eq!(web["ports"], json!(["8080:80"]));

    let apply = |file: &str| node.run(&["app", "apply", home.join(file).to_str().unwrap()]);
    fs::write(home.join("project/compose.yaml"), COMPOSE.replace("name: shop", "name: wiki"))
        .unwrap();
    import(&node, &["project", "--output", "wiki"]).ok();
    let refused = apply("wiki/db.toml");
    assert!(refused.code != 0 && refused.err.contains("project `shop`"), "{}", refused.err);
    assert!(refused.err.contains("quorate deploy"), "{}", refused.err);

    fs::write(home.join("cron.toml"), "name = 'cron'\nimage = 'cron'\nmounts = ['data:/data']")
        .unwrap();
    let warned = apply("cron.toml").err;
    assert!(warned.contains("`db` also mounts the volume `data`"), "{warned}");
}

#[test]
fn nothing_is_written_in_a_dry_run_or_if_one_file_exists() {
    let node = TestNode::new();
    let home = project(&node);
    let report = import(&node, &["project/compose.yaml", "--dry-run", "--json"]).ok();
    let report: Json = serde_json::from_str(&report).unwrap();
    assert_eq!(report["applications"][1]["file"], "web.toml");
    assert_eq!(report["applications"][1]["notes"][0]["kind"], "left_out");
    assert!(!home.join("web.toml").exists());

    fs::write(home.join("web.toml"), "mine").unwrap();
    let refused = import(&node, &["project"]);
    assert!(
        refused.code != 0 && refused.err.contains("web.toml already exists"),
        "{}",
        refused.err
    );
    assert_eq!(fs::read_to_string(home.join("web.toml")).unwrap(), "mine");
    assert!(!home.join("db.toml").exists());
}
