//! `env_file` and the container settings of a definition.

use std::fs;

use serde_json::{Value as Json, json};

use crate::process::TestNode;

const WEB: &str = r#"
name = "web"
image = "shop:7"
entrypoint = []
args = ["serve", "--fast"]
env_file = "web.env"
env = { COLOUR = "green" }
devices = ["/dev/null"]
mounts = ["data:/data:z"]
volume.data.path = "data"
"#;

#[test]
fn container_settings_are_stored_and_a_split_volume_is_named() {
    let mut node = TestNode::new();
    // This node only stores the definitions: it must not use the machine's container engine.
    node.start_as(|mut up| {
        up.env("QUORATE_APPS", "false").env("DOCKER_HOST", "unix:///nonexistent/engine.sock");
        up
    });
    node.run(&["cluster", "init"]).ok();
    let home = node.data.parent().unwrap();
    let apply = |text: &str| {
        let file = home.join("app.toml");
        fs::write(&file, text).unwrap();
        node.run(&["app", "apply", file.to_str().unwrap()])
    };

    fs::write(home.join("web.env"), "\u{feff}export COLOUR=red\r\nNAME='a $b' # c\r\n").unwrap();
    apply(WEB).ok();
    let web: Json = toml::from_str(&node.run(&["app", "show", "web"]).ok()).unwrap();
    assert_eq!(web["env"], json!({ "COLOUR": "green" }));
    assert_eq!(web["sealed_env"]["names"], json!(["NAME"]));
    assert_eq!(web["entrypoint"], json!([]));
    assert_eq!(web["devices"], json!(["/dev/null"]));

    let warned = apply("name = 'cron'\nimage = 'cron'\nmounts = ['data:/data']").err;
    assert!(warned.contains("`web` also mounts the volume `data`"), "{warned}");
}
