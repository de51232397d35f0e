//! Containers, tested against a mock of Docker's API: the requests that the node sends, the errors
//! that it reports, and that the container stops when a supervising process is killed.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;

use serde_json::{Value as Json, json};

use crate::process::TestNode;

/// State of the mock engine. A container counts as running until it is removed.
#[derive(Default)]
struct EngineState {
    images: Vec<String>,
    /// The digest of each tag that can be pulled.
    registry: BTreeMap<String, String>,
    containers: BTreeMap<String, Json>,
    /// The mutating requests received, as `METHOD PATH`.
    requests: Vec<String>,
}

#[derive(Clone, Default)]
struct Engine(Arc<(Mutex<EngineState>, Condvar)>);

impl Engine {
    fn listen(&self, socket: &Path) {
        let (engine, listener) = (self.clone(), UnixListener::bind(socket).unwrap());
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let engine = engine.clone();
                thread::spawn(move || engine.serve(stream));
            }
        });
    }

    fn state(&self) -> MutexGuard<'_, EngineState> {
        self.0.0.lock().unwrap()
    }

    /// Waits until the container has been removed.
    fn wait_for_end(&self, name: &str) {
        let exists = |state: &mut EngineState| state.containers.contains_key(name);
        drop(self.0.1.wait_while(self.state(), exists).unwrap());
    }

    fn serve(&self, stream: UnixStream) -> Option<()> {
        let mut reader = BufReader::new(stream.try_clone().ok()?);
        let (mut line, mut length) = (String::new(), 0);
        reader.read_line(&mut line).ok()?;
        let mut words = line.split(' ').map(ToOwned::to_owned);
        let (method, path) = (words.next()?, words.next()?);
        loop {
            let mut header = String::new();
            reader.read_line(&mut header).ok()?;
            match header.trim().to_lowercase().strip_prefix("content-length: ") {
                Some(bytes) => length = bytes.parse().ok()?,
                None if header.trim().is_empty() => break,
                None => {}
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).ok()?;
        let (status, answer) = self.answer(&method, &path, &body, &stream);
        let answer = answer.to_string();
        let head =
            format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\nConnection: close", answer.len());
        (&stream).write_all(format!("{head}\r\n\r\n{answer}").as_bytes()).ok()
    }

    fn pull(&self, query: &str) -> (u16, Json) {
        let bytes = query.split('%').skip(1).map(|it| u8::from_str_radix(it, 16).unwrap());
        let image = String::from_utf8(bytes.collect()).unwrap();
        let mut state = self.state();
        let is_known =
            |(tag, digest): (&String, _)| *tag == image || image == format!("shop@{digest}");
        if !state.registry.iter().any(is_known) {
            return (200, json!({ "error": "manifest unknown" }));
        }
        state.images.push(image);
        (200, json!({ "status": "Downloaded" }))
    }

    fn answer(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
        mut stream: &UnixStream,
    ) -> (u16, Json) {
        let (route, query) = path.split_once('?').unwrap_or((path, ""));
        let parts: Vec<&str> = route.split('/').skip(2).collect();
        if method != "GET" && !path.ends_with("/wait") {
            self.state().requests.push(format!("{method} {path}"));
        }
        match (method, &parts[..]) {
            ("POST", _) if route == "/images/create" => self.pull(query),
            ("GET", [image, "json"]) if route.starts_with("/images/") => {
                let state = self.state();
                let digests = state.registry.get(*image).map(|it| [format!("shop@{it}")]);
                let status = if state.images.iter().any(|it| it == image) { 200 } else { 404 };
                (status, json!({ "RepoDigests": digests }))
            }
            ("GET", ["json"]) => {
                let state = self.state();
                let all = state.containers.iter();
                (200, all.map(|(name, of)| json!({ "Id": name, "Image": of["Image"] })).collect())
            }
            ("POST", ["create"]) => {
                let (mut state, made) =
                    (self.state(), serde_json::from_slice::<Json>(body).unwrap());
                if !state.images.iter().any(|image| made["Image"] == json!(image)) {
                    return (404, json!({ "message": "No such image" }));
                }
                let name = query.strip_prefix("name=").unwrap();
                state.containers.insert(name.to_owned(), made);
                (201, json!({ "Id": name }))
            }
            (_, [name, ..]) if !self.state().containers.contains_key(*name) => (404, json!({})),
            ("GET", [name, "json"]) => {
                let mut found = self.state().containers[*name].clone();
                found["Name"] = json!(format!("/{name}"));
                (200, found)
            }
            ("GET", [name, "logs"]) => {
                let response =
                    b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n\x01\0\0\0\0\0\0\x06hello\n";
                stream.write_all(response).unwrap();
                self.wait_for_end(name);
                // Close the log stream so that the generic response is not appended to it.
                stream.shutdown(std::net::Shutdown::Both).unwrap();
                (200, json!({}))
            }
            ("POST", [name, "wait"]) => {
                self.wait_for_end(name);
                (200, json!({ "StatusCode": 137 }))
            }
            ("POST", [_, "start" | "kill" | "stop"]) => (204, json!({})),
            ("DELETE", [name]) => {
                self.state().containers.remove(*name);
                self.0.1.notify_all();
                (200, json!({}))
            }
            _ => (500, json!({ "message": "what?" })),
        }
    }
}

fn file(home: &Path) -> PathBuf {
    let file = home.join("shop.toml");
    let text = "name = \"shop\"\nimage = \"shop:7\"\nargs = [\"--fast\"]\nports = [\"8080:80\"]\nenv = { A = \"b c\" }\nmounts \
                = [\"/srv:/data:ro\"]\nstop_within = \"7s\"\n";
    fs::write(&file, text).unwrap();
    file
}

/// Returns the pids of processes called `name`, restricted to children of `parent` if given.
fn processes(name: &str, parent: Option<i32>) -> Vec<i32> {
    let all = fs::read_dir("/proc").unwrap().flatten();
    let find = |entry: fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse::<i32>().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let (begin, rest) = stat.rsplit_once(") ")?;
        let its = rest.split(' ').nth(1)?.parse::<i32>().ok()?;
        (begin.ends_with(&format!("({name}")) && parent.is_none_or(|parent| parent == its))
            .then_some(id)
    };
    all.filter_map(find).collect()
}

/// Returns the pids of the node's watchdogs. Each is a grandchild of the node.
fn guards(node: &TestNode) -> Vec<i32> {
    let behind = processes("app-guard", Some(node.pid() as i32));
    behind.into_iter().flat_map(|behind| processes("quorate-guard", Some(behind))).collect()
}

#[tokio::test]
async fn a_container_runs_and_ends_as_a_program_does() {
    let (mut node, home, engine) =
        (TestNode::new(), tempfile::tempdir().unwrap(), Engine::default());
    let socket = home.path().join("engine.sock");
    let named = format!("unix://{}", socket.display());
    node.start_as(|mut up| {
        up.env("DOCKER_HOST", &named);
        up
    });
    node.run(&["cluster", "init"]).ok();
    let file = file(home.path());
    node.run(&["app", "apply", file.to_str().unwrap()]).ok();
    let why = |what: &'static str| {
        move |shop: &Json| shop["why"].as_str().is_some_and(|why| why.contains(what))
    };
    node.until_shop("there is no engine", why("cannot connect to a container engine at")).await;

    // Another container of the same image has a restart policy.
    let other = json!({ "Image": "localhost/shop:7", "HostConfig": { "RestartPolicy": { "Name": "always" } } });
    engine.state().containers.insert("old".to_owned(), other);
    engine.listen(&socket);
    node.run(&["app", "restart", "shop"]).ok();
    node.until_shop("another starts by itself", why("`docker rm -f old`")).await;
    engine.state().containers.clear();
    node.run(&["app", "restart", "shop"]).ok();
    let status = node.until_shop("there is no image", why("no image `shop:7`")).await;
    assert!(status["why"].as_str().unwrap().contains(": there is no image"), "{status}");

    engine.state().images.push("shop:7".to_owned());
    node.run(&["app", "restart", "shop"]).ok();
    let shop = node.until_shop("ready", |shop| shop["state"] == "ready").await;
    let name = format!("quorate-shop-{}", &node.id[..10]);
    let made = engine.state().containers[&name].clone();
    assert_eq!(
        (&made["Cmd"], &made["HostConfig"]["Binds"]),
        (&json!(["--fast"]), &json!(["/srv:/data:ro"]))
    );
    assert_eq!(made["HostConfig"]["PortBindings"]["80/tcp"][0]["HostPort"], "8080");
    assert_eq!(made["HostConfig"]["RestartPolicy"]["Name"], "no");
    let env = made["Env"].as_array().unwrap();
    let token = format!("QUORATE_TOKEN={}", shop["instances"][0]["token"]);
    assert!(env.contains(&json!("A=b c")) && env.contains(&json!(token)), "{made}");
    let has_logged = |_: &Json| node.run(&["app", "logs", "shop"]).out.ends_with("hello\n");
    node.until_shop("it says hello", has_logged).await;

    // Whichever supervising process is killed, the container is killed and a new one starts.
    let guarding = guards(&node);
    let stand_ins = processes("shop", guarding.first().copied());
    assert!(guarding.len() == 1 && stand_ins.len() == 1, "{guarding:?} {stand_ins:?}");
    for killed in ["guard", "stand-in"] {
        engine.state().requests.clear();
        let guarding = guards(&node);
        let victim =
            if killed == "guard" { guarding[0] } else { processes("shop", Some(guarding[0]))[0] };
        assert!(
            Command::new("kill").args(["-KILL", &victim.to_string()]).status().unwrap().success()
        );
        let again = |shop: &Json| {
            let requests = engine.state().requests.join("\n");
            let (kill, start) = (requests.find("/kill?signal=KILL"), requests.rfind("/start"));
            shop["state"] == "ready" && kill.is_some() && kill < start
        };
        node.until_shop(killed, again).await;
    }
    engine.state().requests.clear();
    node.run(&["app", "stop", "shop"]).ok();
    node.until_shop("stopped", |shop| shop["state"] == "stopped").await;
    let state = engine.state();
    assert!(
        state.requests[0].ends_with("/stop?t=70") && state.containers.is_empty(),
        "{:?}",
        state.requests
    );
}

#[tokio::test]
async fn every_node_pulls_the_same_digest_and_a_bad_tag_changes_nothing() {
    let home = tempfile::tempdir().unwrap();
    let engines = [Engine::default(), Engine::default()];
    let mut nodes = [TestNode::new(), TestNode::new()];
    for (number, (node, engine)) in nodes.iter_mut().zip(&engines).enumerate() {
        let socket = home.path().join(format!("{number}.sock"));
        engine.listen(&socket);
        engine.state().registry.insert("shop:7".to_owned(), "sha256:07".to_owned());
        node.start_as(|mut up| {
            up.env("DOCKER_HOST", format!("unix://{}", socket.display()));
            up
        });
    }
    let [ada, ben] = &nodes;
    ada.run(&["cluster", "init"]).ok();
    ada.admit(ben);
    ada.run(&["cluster", "add", &ben.id]).ok();
    let file = file(home.path());
    let apply = || ada.run(&["app", "apply", file.to_str().unwrap()]);
    apply().ok();
    let is_everywhere = |shop: &Json| {
        let has_it = |it: &Engine| it.state().images.contains(&"shop@sha256:07".to_owned());
        shop["state"] == "ready" && engines.iter().all(has_it)
    };
    ada.until_shop("both nodes have the image", is_everywhere).await;
    assert!(apply().out.contains("unchanged"));

    fs::write(&file, fs::read_to_string(&file).unwrap().replace("shop:7", "shop:8")).unwrap();
    let refused = apply();
    assert!(refused.err.contains("cannot pull `shop:8`: manifest unknown"), "{refused:?}");
    assert!(ada.run(&["app", "show", "shop"]).out.contains("shop:7@sha256:07"));
}
