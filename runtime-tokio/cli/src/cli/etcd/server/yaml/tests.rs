//! Whole files. etcd 3.5 reads each of the accepted forms.

use super::{Node, Value, parse};

/// Writes a tree on one line. `!` marks a replaced key.
fn outline(node: &Node) -> String {
    match &node.value {
        Value::Null => "~".to_owned(),
        Value::Plain(text) => text.clone(),
        Value::Text(text) => format!("{text:?}"),
        Value::List(items) => format!("[{}]", Vec::from_iter(items.iter().map(outline)).join(" ")),
        Value::Map(entries) => {
            let entries = entries.iter().map(|it| {
                format!("{}{}={}", if it.is_replaced { "!" } else { "" }, it.key, outline(&it.node))
            });
            format!("({})", Vec::from_iter(entries).join(" "))
        }
    }
}

#[track_caller]
fn read(text: &str) -> String {
    outline(&parse(text).unwrap_or_else(|error| panic!("{text:?}: {error}"))[0])
}

#[test]
fn the_forms_that_go_accepts_are_read() {
    for (text, expected) in [
        ("a:\tb\t# c", "(a=b)"),
        ("a:\n  b: [\nc,\n'd'\n]\n  e: 1.10", r#"(a=(b=[c "d"] e=1.10))"#),
        ("a: [\n\tb,\n\tc\n]", "(a=[b c])"),
        ("{\n\t\"a\": {\n\t\t\"b\":true\n\t}\n}", "(a=(b=true))"),
        ("a:\n  b: \"one\n\n  two\nthree\"", r#"(a=(b="one\ntwo three"))"#),
        ("é: \"b\"#c\nd: [e,#f\n g]#h", r#"(é="b" d=[e g])"#),
        (r#"a: "\\'b\'""#, r#"(a="\\'b'")"#),
        ("a: [-, b, -]", r#"(a=["-" b "-"])"#),
        ("a:\n|\n b", r#"(a="b")"#),
        ("a: &k b\n*k: c\nd:\n  *k: e", "(a=b b=c d=(b=e))"),
        ("a: !!str\nb: !!int '1'\nc: !!binary eWVz\nd: !!null ''", r#"(a="" b=1 c="yes" d=~)"#),
        ("'<<': {a: 1}", "(<<=(a=1))"),
    ] {
        assert_eq!(read(text), expected, "{text:?}");
    }
}

#[test]
fn the_last_occurrence_of_a_key_wins() {
    let text = "{x: 0, <<: [{x: 1, y: 1, z: 1}, {y: 2, w: 2}], z: 022}";
    assert_eq!(read(text), "(!x=0 x=1 y=1 w=2 z=022)");
    assert_eq!(read("{<<: {a: 1, a: 2}}"), "(!a=1 a=2)");
    assert_eq!(read("a: !reset b"), r#"(a="b")"#);
    assert_eq!(read("# note\u{2028}a: b"), "(a=b)");
}

#[test]
fn invalid_and_unbounded_files_are_refused() {
    let level = |n: usize| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1);
    let doubling = format!("a0: &a0 x\n{}", (1..40).map(level).collect::<String>());
    let chain = |n: usize| format!("a{n}: &a{n} [*a{}]\n", n - 1);
    let chained = format!("a0: &a0 x\n{}", (1..99).map(chain).collect::<String>());
    for (text, why) in [
        ("a: &a [*a]", "its own anchor"),
        ("<<: 1", "only mappings"),
        ("a:\n\tb: 1", "line 2"),
        ("a: \"\\q\"", "escape"),
        (&"- ".repeat(100), "nesting"),
        (&"- ".repeat(400_000), "nesting"),
        (&"[".repeat(400_000), "nesting"),
        (&chained, "nesting"),
        (&doubling, "aliases"),
    ] {
        let error = parse(text).unwrap_err().to_string();
        assert!(error.contains(why), "{text:.40}: {error}");
    }
}
