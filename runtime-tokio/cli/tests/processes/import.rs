//! Import and export: exports can be re-imported, and rows are applied in order.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

use crate::process::TestNode;
use serde_json::{Value as Json, json};

/// Number of random stores to export and import.
const STORES: u64 = 8;
/// Number of requests that populate each store.
const REQUESTS: usize = 400;

/// A node's control socket.
struct Control {
    answers: BufReader<UnixStream>,
}

impl Control {
    fn of(node: &TestNode) -> Control {
        let stream = UnixStream::connect(node.data.join("control.sock")).unwrap();
        Control { answers: BufReader::new(stream) }
    }

    /// Sends `request` and returns whether it succeeded.
    fn ask(&mut self, request: &Json) -> bool {
        writeln!(self.answers.get_mut(), "{request}").unwrap();
        loop {
            let mut line = String::new();
            self.answers.read_line(&mut line).unwrap();
            let answer: Json = serde_json::from_str(&line).unwrap();
            match answer["reply"].as_str() {
                Some("end") => return true,
                Some("failure") => return false,
                _ => {}
            }
        }
    }
}

/// SplitMix64 random number generator.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns up to `most` random bytes, from a small alphabet that is hard to encode.
    fn bytes(&mut self, most: u64) -> Json {
        const BYTES: &[u8] = b"a7\"\\\n\r\0{\x7f\xc3\xa9\xff";
        let len = self.next() % (most + 1);
        let bytes: Vec<u8> =
            (0..len).map(|_| BYTES[(self.next() % BYTES.len() as u64) as usize]).collect();
        match String::from_utf8(bytes) {
            Ok(text) => json!(text),
            Err(error) => {
                let hex: String =
                    error.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
                json!({ "hex": hex })
            }
        }
    }

    /// Returns a random write request, which may be invalid for the key's type.
    fn request(&mut self) -> Json {
        let key = self.bytes(2);
        match self.next() % 8 {
            0 | 1 => json!({ "request": "put", "key": key, "value": self.bytes(12) }),
            2 => json!({ "request": "delete", "key": key }),
            3 => json!({ "request": "counter_add", "key": key, "delta": self.next() as i64 / 4 }),
            4 => json!({ "request": "counter_add", "key": key, "delta": 0 }),
            5 | 6 => json!({ "request": "set_add", "key": key, "member": self.bytes(3) }),
            _ => json!({ "request": "set_remove", "key": key, "member": self.bytes(1) }),
        }
    }
}

#[test]
fn every_store_that_is_exported_can_be_imported() {
    for seed in 0..STORES {
        let (from, to) = (TestNode::up(), TestNode::new());
        let (mut control, mut random) = (Control::of(&from), Random(seed));
        let done = (0..REQUESTS).filter(|_| control.ask(&random.request())).count();
        assert!(done * 4 > REQUESTS, "seed {seed}: {done} requests were done");
        let exported = from.run(&["export"]).ok();
        for kind in ["register", "counter", "set"] {
            assert!(exported.contains(&format!("\"type\":\"{kind}\"")), "seed {seed}: {exported}");
        }
        to.run_with(&["import", "-"], exported.as_bytes()).ok();
        assert_eq!(to.run(&["export"]).ok(), exported, "seed {seed}");
        // Importing is idempotent, so that an interrupted import can be repeated.
        to.run_with(&["import", "-"], exported.as_bytes()).ok();
        assert_eq!(to.run(&["export"]).ok(), exported, "seed {seed}");
    }
}

#[test]
fn a_counter_is_brought_to_its_value_and_a_set_gains_its_members() {
    let node = TestNode::new();
    node.run(&["counter", "add", "n", "5"]).ok();
    node.run(&["set", "add", "s", "z"]).ok();
    let line = |key: &str, kind: &str, value: Json| {
        let line = json!({ "key": key, "type": kind, "value": value, "conflict": false });
        format!("{line}\n").into_bytes()
    };
    let counter = |value: i64| line("n", "counter", json!(value));
    let lines = [counter(7), counter(-2), line("s", "set", json!(["x", { "hex": "ff" }]))].concat();
    node.run_with(&["import", "-"], &lines).ok();
    assert_eq!(node.run(&["get", "n"]).ok(), "-2\n");
    let set = node.run(&["get", "s", "--json"]).ok();
    assert!(set.contains(r#"["x","z",{"hex":"ff"}]"#), "{set}");
    // The set has more members than fit in one entry.
    let many: Vec<String> = (0..3000).map(|n| format!("{n:0>200}")).collect();
    node.run_with(&["import", "-"], &line("many", "set", json!(many))).ok();
    assert_eq!(node.run(&["get", "many"]).ok().lines().count(), 3000);
    let far = node.run_with(&["import", "-"], &counter(i64::MAX)).refused(4);
    assert!(far.contains("overflow"), "{far}");
    let wrong = node.run_with(&["import", "-"], &line("n", "set", json!(["x"]))).refused(4);
    assert!(wrong.contains("holds a counter"), "{wrong}");
    let odd = node.run_with(&["import", "-"], &line("n", "set", json!("x"))).refused(2);
    assert!(odd.contains("line 1") && odd.contains("--key"), "{odd}");
    // With `--key`, `type` and `value` are ordinary fields.
    node.run_with(&["import", "--key", "key", "-"], &line("plain", "set", json!("x"))).ok();
    assert!(node.run(&["get", "plain"]).ok().starts_with('{'));
}

#[test]
fn an_export_includes_the_data_of_blobs() {
    let (from, to) = (TestNode::new(), TestNode::new());
    let novel = "a \"long\" story\n".repeat(20_000);
    from.run_with(&["put", "novel", "-"], novel.as_bytes()).ok();
    from.run_with(&["put", "scan", "-"], &vec![0xff; 400_000]).ok();
    from.run(&["put", "title", "short"]).ok();
    let exported = from.run(&["export"]).ok();
    assert_eq!(exported.lines().count(), 3);

    to.run_with(&["import", "-"], exported.as_bytes()).ok();
    assert!(to.run(&["get", "novel"]).ok() == novel, "the value has changed");
    assert!(to.run(&["export"]).ok() == exported, "the copy has other values");
}

#[test]
fn values_that_grow_in_json_come_back() {
    let (from, to) = (TestNode::new(), TestNode::new());
    for (key, byte) in [("zeros", 0), ("binary", 0xff)] {
        from.run_with(&["put", key, "-"], &[byte; 200 * 1024]).ok();
    }
    let exported = from.run(&["export"]).ok();
    to.run_with(&["import", "-"], exported.as_bytes()).ok();
    assert_eq!(to.run(&["export"]).ok(), exported);
}

#[test]
fn the_last_line_for_a_key_wins() {
    let node = TestNode::up();
    let lines: String =
        (0..2000).map(|n| format!("{{\"key\":\"k{}\",\"n\":{n}}}\n", n % 3)).collect();
    for _ in 0..5 {
        node.run_with(&["import", "--value", "n", "-"], lines.as_bytes()).ok();
        let read = ["k0", "k1", "k2"].map(|key| node.run(&["get", key]).ok());
        assert_eq!(read, ["1998", "1999", "1997"]);
    }
}

#[test]
fn a_set_of_any_size_can_be_deleted() {
    let node = TestNode::new();
    let members: Vec<String> = (0..2_500).map(|n| format!("\"member {n}\"")).collect();
    let line = format!(
        "{{\"key\":\"big\",\"type\":\"set\",\"value\":[{}],\"conflict\":false}}\n",
        members.join(",")
    );
    node.run_with(&["import", "-"], line.as_bytes()).ok();
    assert_eq!(node.run(&["get", "big"]).ok().lines().count(), members.len());
    node.run(&["delete", "big"]).ok();
    node.run(&["get", "big"]).refused(3);
}

#[test]
fn imported_json_is_stored_verbatim() {
    let node = TestNode::new();
    let sims = concat!(
        r#"{"iccid":89490200001234567890,"u":{"name":"Ada","paid":19.90,"name":"A"}}"#,
        "\n",
        r#"{"iccid":89490200001234567891,"u":"C:\\new"}"#,
    );
    let import = ["import", "--key", "iccid", "--value", "u", "-"];
    node.run_with(&import, sims.as_bytes()).ok();
    let ada = node.run(&["get", "89490200001234567890"]).ok();
    assert_eq!(ada, r#"{"name":"Ada","paid":19.90,"name":"A"}"#);
    assert_eq!(node.run(&["get", "89490200001234567891"]).ok(), r"C:\new");
}

#[test]
fn all_file_formats_and_encodings_import_identically() {
    let line = r#"{"key":"ada","name":"Löwe, \"A\"","paid":"1.90"}"#;
    let table = "key,name,paid\r\nada,\"Löwe, \"\"A\"\"\",1.90\r\n";
    let wide: Vec<u8> = table.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin: Vec<u8> = table.chars().map(|c| c as u8).collect();
    let files: [(&[&str], Vec<u8>); 8] = [
        (&[], line.into()),
        (&[], format!("[{line}]").into()),
        (
            &[],
            line.replace(',', ",\n  ").replacen("{", "{\n", 1).replace("Löwe,\n  ", "Löwe,").into(),
        ),
        (&[], table.into()),
        (&[], table.replace(',', ";").replace("Löwe;", "Löwe,").into()),
        (&[], "Members\n\nkey\tname\tpaid\nada\tLöwe, \"A\"\t1.90\n".into()),
        (&[], [&[0xff, 0xfe][..], &wide].concat()),
        (&["--encoding", "windows-1252"], latin.clone()),
    ];
    let node = TestNode::new();
    let import = |options: &[&str], file: &[u8]| {
        node.run_with(&[&["import", "--json", "-"][..], options].concat(), file)
    };
    for (n, (options, file)) in files.iter().enumerate() {
        let done: Json = serde_json::from_str(&import(options, file).ok()).unwrap();
        let expected = if n == 0 { (1, 0) } else { (0, 1) };
        let counts = (done["entries"].as_u64(), done["unchanged"].as_u64());
        assert_eq!(counts, (Some(expected.0), Some(expected.1)), "file {n}");
    }
    assert_eq!(node.run(&["get", "ada"]).ok(), line);
    let packed = tempfile::tempdir().unwrap();
    let file = packed.path().join("a.csv");
    std::fs::write(&file, table).unwrap();
    assert!(std::process::Command::new("gzip").arg(&file).status().unwrap().success());
    let file = packed.path().join("a.csv.gz");
    let done = node.run(&["import", file.to_str().unwrap()]).ok();
    assert_eq!(done, "imported 0 entries; 1 unchanged\n");
    let mut padded = std::fs::read(&file).unwrap();
    // Zero padding, as on tape archives.
    padded.extend(vec![0; 70_000]);
    let again = node.run_with(&["import", "-"], &padded).ok();
    assert_eq!(again, "imported 0 entries; 1 unchanged\n");
    padded.push(1);
    assert!(
        node.run_with(&["import", "-"], &padded)
            .refused(2)
            .contains("followed by uncompressed data")
    );
    let stderr = node.run_with(&["import", "-"], &latin).refused(2);
    assert!(stderr.contains("line 2") && stderr.contains("--encoding"), "{stderr}");
}

#[test]
fn many_rows_are_one_entry_and_each_key_has_its_own_history() {
    let node = TestNode::new();
    let rows: String = (0..500).map(|n| format!("k{n},{n}\n")).collect();
    let table = format!("key,v\n{rows}");
    node.run_with(&["import", "--value", "v", "-"], table.as_bytes()).ok();
    node.run(&["put", "k7", "later"]).ok();
    let history = |key: &str| -> Vec<Json> {
        let stdout = node.run(&["history", key, "--json"]).ok();
        stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let [seven, eight, nine] = ["k7", "k8", "k9"].map(history);
    assert_eq!([&seven, &eight, &nine].map(Vec::len), [2, 1, 1], "{seven:?} {eight:?}");
    assert_eq!(eight[0]["hash"], nine[0]["hash"]);
}

#[test]
fn a_row_with_a_reserved_key_is_rejected() {
    let node = TestNode::new();
    let put = node.run(&["put", ".quorate/names/a", "1"]).refused(4);
    let table = b"key,v\na,1\n.quorate/names/a,1\nb,2\n";
    let stderr = node.run_with(&["import", "--value", "v", "-"], table).refused(4);
    assert!(stderr.contains("line 3") && stderr.contains("is a reserved key"), "{stderr} {put}");
    let listed = node.run(&["list"]).ok();
    assert!(listed.starts_with("a ") && listed.lines().count() == 1, "{listed}");
}

#[test]
fn a_rejected_row_stops_the_import_unless_keep_going_is_set() {
    let node = TestNode::new();
    node.run(&["set", "add", "s", "x"]).ok();
    node.run(&["counter", "add", "n", "5"]).ok();
    let table = b"key,v\na,1\ns,2\nn,many\nb\nn,7\nc,3\n";
    let stderr = node.run_with(&["import", "--value", "v", "-"], table).refused(4);
    assert!(stderr.contains("line 3") && stderr.contains("holds a set"), "{stderr}");
    let after = "nothing after the refused row is there";
    assert!(!node.run(&["list"]).ok().contains('c'), "{after}");
    let dry = ["import", "--value", "v", "--keep-going", "--dry-run", "-"];
    let before = node.run(&["export"]).ok();
    let done = node.run_with(&dry, table);
    assert_eq!((done.code, node.run(&["export"]).ok()), (4, before));
    let done = node.run_with(&["import", "--value", "v", "--keep-going", "-"], table);
    assert_eq!(done.code, 4, "{done:?}");
    for line in ["line 3: ", "line 4: ", "line 5: ", "3 rows were refused"] {
        assert!(done.err.contains(line), "{done:?}");
    }
    assert_eq!(node.run(&["list"]).ok().lines().count(), 4);
    assert_eq!(
        node.run(&["get", "n", "--json"]).ok().matches(r#""type":"counter","value":7"#).count(),
        1
    );
}
