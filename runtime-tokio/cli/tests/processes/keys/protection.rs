//! Key files that a TPM or a keychain protects, against `swtpm` and GNOME's keyring.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::process::{Done, TestNode, quorate};

/// A simulated TPM or a keychain, which the environment variable `address` selects.
struct Protector {
    processes: Vec<Child>,
    address: (&'static str, String),
    home: tempfile::TempDir,
}

impl Drop for Protector {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

async fn until_exists(path: &Path) {
    TestNode::new().until("the socket exists", |_| path.exists()).await;
}

fn start_tpm(state: &Path) -> Child {
    let dir = state.display();
    let arguments = format!(
        "socket --tpm2 --tpmstate dir={dir} --flags not-need-init,startup-clear \
         --server type=unixio,path={dir}/socket --ctrl type=unixio,path={dir}/socket.ctrl"
    );
    Command::new("swtpm").args(arguments.split(' ')).stderr(Stdio::null()).spawn().unwrap()
}

impl Protector {
    async fn start(kind: &str) -> Protector {
        let home = tempfile::tempdir().unwrap();
        let (dir, socket) = (home.path().display(), home.path().join("socket"));
        if kind == "tpm" {
            let swtpm = start_tpm(home.path());
            until_exists(&socket).await;
            let address = ("TPM2TOOLS_TCTI", format!("swtpm:path={dir}/socket"));
            return Protector { processes: vec![swtpm], address, home };
        }
        let address = ("DBUS_SESSION_BUS_ADDRESS", format!("unix:path={dir}/socket"));
        let spawn = |program: &str, arguments: &[&str]| {
            let mut command = Command::new(program);
            command.args(arguments).env_clear().env(address.0, &address.1);
            command.env("HOME", home.path()).env("XDG_RUNTIME_DIR", home.path());
            command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap()
        };
        let bus = spawn("/usr/bin/dbus-daemon", &["--session", "--address", &address.1]);
        until_exists(&socket).await;
        let arguments = ["--foreground", "--unlock", "--components=secrets"];
        let mut keyring = spawn("/usr/bin/gnome-keyring-daemon", &arguments);
        keyring.stdin.take().unwrap().write_all(b"password").unwrap();
        until_exists(&home.path().join(".local/share/keyrings/login.keyring")).await;
        Protector { processes: vec![bus, keyring], address, home }
    }

    fn apply(&self, mut command: Command) -> Command {
        command.env(self.address.0, &self.address.1);
        command
    }

    fn run(&self, node: &TestNode, args: &[&str]) -> Done {
        Done::of(&self.apply(quorate(&node.data, args)).output().unwrap())
    }
}

async fn protects_the_key_and_is_replaced_with_the_recovery_code(kind: &str) {
    let (first, mut node) = (Protector::start(kind).await, TestNode::new());
    let file = node.data.join("identity.key");
    let seed = fs::read(&file).unwrap();
    let mut unsaved = first.apply(quorate(&node.data, &["key", "protect", kind]));
    assert!(
        !unsaved.stdout(fs::File::create("/dev/full").unwrap()).output().unwrap().status.success()
    );
    assert_eq!(fs::read(&file).unwrap(), seed, "the key was sealed without a recovery code");
    let code = first.run(&node, &["key", "protect", kind]).ok();
    node.start_as(|up| first.apply(up));
    node.run(&["key", "rotate"]).ok();
    node.run(&["put", "k", "v"]).ok();
    assert_eq!(node.status()["key"]["protection"], kind);
    assert!(!fs::read(&file).unwrap().windows(seed.len()).any(|window| window == seed));
    node.kill();
    assert_eq!(first.run(&node, &["get", "k"]).ok(), "v");

    drop(first);
    let (second, sealed) = (Protector::start(kind).await, fs::read(&file).unwrap());
    let refusal = second.run(&node, &["get", "k"]);
    assert!(refusal.code != 0 && refusal.err.contains("--recovery-code-file"), "{refusal:?}");
    assert_eq!(second.run(&node, &["id"]).ok().trim(), node.id);
    let code_file = node.data.with_file_name("code");
    let recover = ["key", "protect", kind, "--recovery-code-file", code_file.to_str().unwrap()];
    fs::write(&code_file, &code[..code.len() - 3]).unwrap();
    assert!(second.run(&node, &recover).err.contains("recovery code"));
    assert_eq!(fs::read(&file).unwrap(), sealed);
    // As an editor on Windows saves it.
    fs::write(&code_file, format!("\u{feff}{}\r\n", code.trim())).unwrap();
    second.run(&node, &recover).ok();
    node.start_as(|up| second.apply(up));
    node.run(&["put", "k", "again"]).ok();
    assert_eq!(node.status()["key"]["rotations"], 1);

    // The running node must not bring back the protection that was removed.
    second.run(&node, &["key", "protect", "file"]).ok();
    drop(second);
    node.run(&["key", "rotate"]).ok();
    node.kill();
    assert_eq!(node.run(&["get", "k"]).ok(), "again");
}

#[tokio::test]
#[ignore = "needs swtpm and tpm2-tools"]
async fn a_tpm_protects_the_key() {
    protects_the_key_and_is_replaced_with_the_recovery_code("tpm").await;
}

#[tokio::test]
#[ignore = "needs dbus, gnome-keyring and libsecret-tools"]
async fn a_keychain_protects_the_key() {
    protects_the_key_and_is_replaced_with_the_recovery_code("keychain").await;
}

#[test]
fn a_missing_tool_is_named_and_the_key_is_unchanged() {
    let node = TestNode::new();
    let before = fs::read(node.data.join("identity.key")).unwrap();
    let mut protect = Command::new(env!("CARGO_BIN_EXE_quorate"));
    protect.arg("--data").arg(&node.data).args(["key", "protect", "tpm"]).env("PATH", &node.data);
    let done = Done::of(&protect.output().unwrap());
    assert!(done.code != 0 && done.err.contains("install tpm2-tools"), "{done:?}");
    assert_eq!(fs::read(node.data.join("identity.key")).unwrap(), before);
}

#[tokio::test]
#[ignore = "needs swtpm and tpm2-tools"]
async fn power_cuts_do_not_lock_the_tpm() {
    let (mut tpm, node) = (Protector::start("tpm").await, TestNode::new());
    tpm.run(&node, &["key", "protect", "tpm"]).ok();
    let socket = tpm.home.path().join("socket");
    for _ in 0..5 {
        tpm.processes[0].kill().unwrap();
        tpm.processes[0].wait().unwrap();
        fs::remove_file(&socket).unwrap();
        tpm.processes[0] = start_tpm(tpm.home.path());
        until_exists(&socket).await;
        tpm.run(&node, &["put", "k", "v"]).ok();
    }
}
