//! Artifacts, secrets, release commands and `app exec`. `tests/e2e/web` has the ingress under load.

mod encryption;

use std::os::unix::fs::PermissionsExt;

use super::*;

#[tokio::test]
async fn an_artifact_with_a_secret_is_released_once_and_rolled_back() {
    let nodes = three();
    let [ada, ben, cai] = &nodes;
    let shop = Shop::new();
    let home = shop.home.path();
    let file = home.join("shop.toml");
    let definition = format!(
        "name = 'shop'\nartifact = 'serve'\nrun = ['./serve', 'run']\nrelease = ['./serve', 'release']\n\
         secrets = ['PASSWORD']\nenv = {{ NOTES = {} }}\n",
        json!(shop.notes())
    );
    fs::write(&file, definition).unwrap();
    let apply = |version: u32| {
        let script = format!(
            "#!/bin/sh\necho $1 {version} $PASSWORD >> $NOTES\n[ $1 = release ] || exec sleep 1000\n"
        );
        fs::write(home.join("serve"), script).unwrap();
        fs::set_permissions(home.join("serve"), fs::Permissions::from_mode(0o600)).unwrap();
        ada.run(&["app", "apply", file.to_str().unwrap()])
    };
    let notes = || fs::read_to_string(shop.notes()).unwrap_or_default();
    let until_noted = async |last: &str| {
        ada.until_shop(last, |status| status["state"] == "ready" && notes().ends_with(last)).await;
    };
    assert!(apply(1).err.contains("quorate secret set PASSWORD"));
    ben.run_with(&["secret", "set", "PASSWORD"], b"first\n").ok();
    apply(1).ok();
    until_noted("run 1 first\n").await;
    apply(2).ok();
    until_noted("run 2 first\n").await;
    cai.run_with(&["secret", "set", "PASSWORD"], b"hunter2").ok();
    until_noted("run 2 hunter2\n").await;
    cai.run(&["app", "rollback", "shop"]).ok();
    until_noted("run 1 hunter2\n").await;
    let notes = notes();
    let releases: Vec<&str> = notes.lines().filter(|line| line.starts_with("release")).collect();
    assert_eq!(releases, ["release 1 first", "release 2 first"]);

    for node in &nodes {
        let exec = || {
            node.run_with(
                &["app", "exec", "shop", "--", "sh", "-c", "cat; echo $PASSWORD; exit 9"],
                b"is ",
            )
        };
        ada.until_shop("a command runs", |_| exec().code == 9).await;
        assert_eq!(exec().out, "is hunter2\n");
        assert!(!node.log().contains("hunter2"), "{}", node.log());
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_usage_of_a_programs_children_is_seen_from_every_node() {
    let nodes = three();
    let shop = Shop::new();
    let file = shop.home.path().join("shop.toml");
    let hungry =
        "import time\nheld = b'x' * 50_000_000\nwhile True: sum(range(99999)); time.sleep(0.05)";
    let run = json!(["sh", "-c", "python3 -c \"$0\" & wait", hungry]);
    fs::write(&file, format!("name = 'shop'\nrun = {run}\n")).unwrap();
    nodes[0].run(&["app", "apply", file.to_str().unwrap()]).ok();
    for node in &nodes {
        let is_measured = |_: &Json| {
            let usage = node.run(&["--json", "app", "usage", "shop"]).out;
            let usage: Json = serde_json::from_str(&usage).unwrap_or_default();
            let is_busy = |it: &Json| {
                it["memory_bytes"].as_u64() > Some(50_000_000)
                    && it["millicores"].as_u64() > Some(0)
            };
            usage["samples"].as_array().is_some_and(|all| all.iter().any(is_busy))
        };
        node.until_shop("its usage is known", is_measured).await;
    }
}

#[tokio::test]
async fn an_artifact_leaves_out_ignored_files_and_is_the_same_from_an_archive() {
    let mut node = TestNode::new();
    node.start();
    node.run(&["cluster", "init"]).ok();
    let shop = Shop::new();
    let site = shop.home.path().join("site");
    fs::create_dir_all(site.join("tls")).unwrap();
    fs::write(site.join("tls/site"), "key").unwrap();
    for (name, text) in [(".env.production", "A=1"), (".env.example", "A=")] {
        fs::write(site.join(name), text).unwrap();
    }
    let apply = |artifact: &str| {
        let file = shop.home.path().join("shop.toml");
        let definition = format!("name = 'shop'\nartifact = '{artifact}'\nrun = ['sleep', '999']");
        fs::write(&file, definition).unwrap();
        let done = node.run(&["app", "apply", file.to_str().unwrap()]);
        assert_eq!(done.code, 0, "{done:?}");
        done
    };
    assert!(!apply("site").err.contains("warning"));

    fs::write(site.join(".quorateignore"), ".env.*\n!.env.example\n/tls/\n").unwrap();
    assert!(apply("site").out.contains("is changed"));
    let mut tar = std::process::Command::new("tar");
    tar.args(["-czf", "../site.tgz", "."]).env("COPYFILE_DISABLE", "1").current_dir(&site);
    assert!(tar.status().unwrap().success());
    assert!(apply("site.tgz").out.contains("is unchanged"));

    // The program would write to this copy, which the next deploy replaces.
    fs::write(site.join("app.db"), "rows").unwrap();
    let file = shop.home.path().join("shop.toml");
    let definition =
        "name = 'shop'\nartifact = 'site'\nrun = ['true']\ndatabase.main.path = 'app.db'";
    fs::write(&file, definition).unwrap();
    assert!(node.run(&["deploy", file.to_str().unwrap()]).refused(2).contains("`/app.db*`"));
}

#[tokio::test]
async fn a_member_that_runs_no_applications_deploys_an_artifact_and_runs_commands() {
    let [ada, _ben, mut cai] = three();
    cai.kill();
    cai.start_as(|mut up| {
        up.env_remove("QUORATE_APPS");
        up
    });
    let shop = Shop::new();
    let file = shop.home.path().join("shop.toml");
    fs::write(shop.home.path().join("serve"), "#!/bin/sh\nexec sleep 1000\n").unwrap();
    fs::write(&file, "name = 'shop'\nartifact = 'serve'\nrun = ['./serve']\n").unwrap();
    let apply = ["app", "apply", file.to_str().unwrap()];
    crate::stores::until_done(&cai, &apply, |done| done.code == 0).await;
    ada.until_shop("it is ready", |status| status["state"] == "ready").await;
    crate::stores::until(&cai, &["app", "exec", "shop", "--", "echo", "here"], "here").await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_command_that_is_cut_short_does_not_look_complete() {
    let mut node = TestNode::new();
    node.start();
    node.run(&["cluster", "init"]).ok();
    let shop = Shop::new();
    node.run(&["app", "apply", &shop.file("exec sleep 999", "")]).ok();
    let exec = |script: &str| node.run(&["app", "exec", "shop", "--", "sh", "-c", script]);
    assert!(exec("sleep 999 &").err.contains("were killed"));
    assert_eq!(exec("true & wait").err, "");
    let restart = format!("'{}' app restart shop", env!("CARGO_BIN_EXE_quorate"));
    let interrupted = exec(&format!("trap 'exit 0' TERM; {restart}; sleep 999 & wait"));
    assert!(interrupted.code == 5 && interrupted.err.contains("interrupted"), "{interrupted:?}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn data_in_the_artifact_is_reported_and_a_new_application_is_released_again() {
    let mut node = TestNode::new();
    node.start();
    node.run(&["cluster", "init"]).ok();
    let shop = Shop::new();
    let file = shop.home.path().join("shop.toml");
    let script =
        "#!/bin/sh\necho $1 >> $LOG\n[ $1 = release ] && exit\necho 1 > own; exec sleep 999\n";
    fs::write(shop.home.path().join("serve"), script).unwrap();
    let definition = "name = 'shop'\nartifact = 'serve'\nrun = ['./serve', 'run']\n\
        release = ['./serve', 'release']\nfiles = ['data']\nenv.LOG = '${QUORATE_FILES_1}/log'\n\
        database.file-archive = { path = 'archive.db', copies = 1 }\n";
    fs::write(&file, definition).unwrap();
    for _ in 0..2 {
        node.run(&["app", "apply", file.to_str().unwrap()]).ok();
        node.until_shop("it warns", |it| it.to_string().contains("own in its artifact")).await;
        node.until_shop("it is ready", |status| status["state"] == "ready").await;
        fs::write(shop.home.path().join("serve"), format!("{script}# 2\n")).unwrap();
        let refused = node.run(&["app", "apply", file.to_str().unwrap()]);
        assert!(refused.code == 4 && refused.err.contains("--without artifact"), "{refused:?}");
        fs::write(shop.home.path().join("serve"), script).unwrap();
        node.run(&["app", "remove", "shop"]).ok();
    }
    let log = fs::read_to_string(node.data.join("apps/shop/files/data/log")).unwrap();
    assert_eq!(log, "release\nrun\nrelease\nrun\n");
}

#[tokio::test]
async fn a_secret_file_that_a_crash_has_left_is_deleted_by_the_watchdog_or_the_next_start() {
    let mut node = TestNode::new();
    node.start();
    node.run(&["cluster", "init"]).ok();
    node.run_with(&["secret", "set", "PASSWORD"], b"hunter2").ok();
    let shop = Shop::new();
    node.run(&["app", "apply", &shop.file("exec sleep 999", "secret_files = ['PASSWORD']")]).ok();
    node.until_shop("it is ready", |status| status["state"] == "ready").await;
    let file = node.data.join("apps/shop/secrets/PASSWORD");
    assert!(file.exists());
    node.kill();
    let deadline = Instant::now() + Duration::from_secs(60);
    while file.exists() {
        assert!(Instant::now() < deadline, "the watchdog has left the file");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // A power failure ends the watchdog too.
    fs::write(&file, "hunter2").unwrap();
    node.start_as(|mut up| {
        up.env_remove("QUORATE_APPS");
        up
    });
    assert!(!file.exists());
}

#[tokio::test]
async fn a_program_and_its_commands_do_not_inherit_the_nodes_credentials() {
    let mut node = TestNode::new();
    node.start_as(|mut up| {
        up.env("VAULT_TOKEN", "hunter2").env("QUORATE_PROGRAM_RACK", "r7").env("LOGNAME", "ada");
        up
    });
    node.run(&["cluster", "init"]).ok();
    let shop = Shop::new();
    let report = "echo token=$VAULT_TOKEN $RACK $LOGNAME";
    let script = format!("{report} > $NOTES; exec sleep 999");
    node.run(&["app", "apply", &shop.file(&script, "")]).ok();

    let notes = || fs::read_to_string(shop.notes()).unwrap_or_default();
    node.until_shop("it has run", |it| it["state"] == "ready" && notes().ends_with('\n')).await;
    assert_eq!(notes(), "token= r7 ada\n");
    let exec = || node.run(&["app", "exec", "shop", "--", "sh", "-c", report]);
    node.until_shop("a command runs", |_| exec().code == 0).await;
    assert_eq!(exec().out, "token= r7 ada\n");
}

#[tokio::test]
async fn the_values_from_an_env_file_reach_only_the_program_and_are_rolled_back() {
    let mut node = TestNode::new();
    node.start();
    node.run(&["cluster", "init"]).ok();
    let shop = Shop::new();
    let file = shop.file("echo $PASSWORD >> $NOTES; exec sleep 999", "env_file = 'shop.env'");
    let with = |password: &str, args: &[&str]| {
        fs::write(shop.home.path().join("shop.env"), format!("PASSWORD={password}\n")).unwrap();
        let done = node.run(&[args, &[file.as_str()]].concat());
        assert_eq!(done.code, 0, "{done:?}");
        done.out + &done.err
    };
    let notes = || fs::read_to_string(shop.notes()).unwrap_or_default();
    let until_noted = async |last: &str| {
        node.until_shop(last, |status| status["state"] == "ready" && notes().ends_with(last)).await;
    };

    with("hunter1", &["app", "apply"]);
    until_noted("hunter1\n").await;
    assert!(with("hunter1", &["app", "apply"]).contains("unchanged"));
    let plan = with("hunter2", &["deploy", "--dry-run"]);
    assert!(plan.contains("sealed_env") && !plan.contains("hunter"), "{plan}");
    assert_eq!(node.run(&["secret", "list"]).ok().matches("ENV_FILE_SHOP_").count(), 1);

    with("hunter2", &["app", "apply"]);
    until_noted("hunter2\n").await;
    node.run(&["app", "rollback", "shop"]).ok();
    until_noted("hunter2\nhunter1\n").await;
    let shown = node.run(&["app", "show", "shop"]).ok();
    assert!(shown.contains("PASSWORD") && !shown.contains("hunter"), "{shown}");
    for entry in fs::read_dir(node.data.join("journal")).unwrap() {
        let bytes = fs::read(entry.unwrap().path()).unwrap_or_default();
        assert!(!bytes.windows(6).any(|it| it == b"hunter"));
    }
}

#[tokio::test]
async fn a_secret_stays_out_of_the_output_of_checks_and_of_the_audit_log() {
    let mut node = TestNode::new();
    node.start();
    node.run(&["cluster", "init"]).ok();
    node.run_with(&["secret", "set", "PASSWORD"], b"hunter2").ok();
    let shop = Shop::new();
    let settings = "secrets = ['PASSWORD']\nservice.shop.port = 8080\n\
        health.login = { run = ['sh', '-c', 'echo wrong: $PASSWORD; exit 1'], services = ['shop'] }";
    node.run(&["app", "apply", &shop.file("exec sleep 999", settings)]).ok();
    node.until_shop("its check fails", |it| it.to_string().contains("wrong: [secret]")).await;
    let found = || node.run(&["--json", "service", "find", "shop", "--all"]).out;
    node.until_shop("its service has a warning", |_| found().contains("`login`")).await;
    node.run(&["app", "exec", "shop", "--", "PASSWORD=hunter2", "true"]);
    let audit = node.run(&["audit"]).ok();
    assert!(audit.contains("run command beside") && !audit.contains("hunter2"), "{audit}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_program_with_its_own_user_has_its_files_and_input_under_a_strict_umask() {
    if !nix::unistd::geteuid().is_root() {
        return crate::not_run::needs("root");
    }
    let mut node = TestNode::new();
    node.start_as(|up| {
        let mut command = crate::process::heeding("sh");
        command.args(["-c", "umask 077; exec \"$@\"", "sh"]).args(crate::process::words(&up));
        command.envs(up.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command
    });
    for directory in node.data.ancestors().take(2) {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o711)).unwrap();
    }
    node.run(&["cluster", "init"]).ok();
    let shop = Shop::new();
    let settings = "user = 'nobody'\nfiles = ['data/uploads']\n\
        database.file-archive = { path = 'archive.db', copies = 1 }";
    node.run(&["app", "apply", &shop.file("exec sleep 999", settings)]).ok();
    node.until_shop("it runs", |status| status["state"] == "ready").await;
    // The pause lets the input end before the command opens it.
    let script = "cd $QUORATE_FILES_1; sleep 0.3; cat /dev/stdin > a; cat $QUORATE_FILES_1/a";
    let ran = node.run_with(&["app", "exec", "shop", "--", "sh", "-c", script], b"hello");
    assert_eq!(ran.ok(), "hello");
}
