//! Nodes pass a secret on, while they rotate their keys and are removed.

use std::collections::BTreeMap;

use quorate_core::apps::definition::sealed_env::{self, SealedEnv};
use quorate_core::apps::values::Name;
use quorate_core::identity::Identity;
use quorate_core::machine::{NodeId, WallTime};
use quorate_secrets::{Sealed, Value};
use quorate_sim::Rng;

use super::{Mark, check_equal};

/// Moves some of a definition's variables into a secret.
fn check_sealed_env(rng: &mut Rng) -> Result<(), String> {
    let value = |name: &str| (name.to_owned(), rng.any(&["", "a=b", "ä\n"]).to_owned());
    let all = BTreeMap::from(["A", "B.c", "D"].map(value));
    let names: Vec<String> = all.keys().filter(|_| rng.one_in(2)).cloned().collect();
    let mut env = all.clone();
    let sealed = SealedEnv { names, secret: None };
    let opened =
        sealed_env::decode(&sealed.extract(&mut env)).ok_or("a secret must be readable")?;
    let is_left = sealed.names.iter().any(|name| env.contains_key(name));
    check_equal("no sealed value stays in the definition", is_left, false)?;
    env.extend(opened);
    check_equal("the program gets all variables", env, all)?;

    let apps = ["shop", "shop-1"].map(|it| it.parse::<Name>().expect("it is a valid name"));
    let secret = sealed_env::secret_name(&apps[1], rng.any(&[1, u32::MAX]));
    let owners = apps.map(|app| sealed_env::belongs_to(secret.as_str(), &app));
    check_equal("only its application deletes a secret", owners, [false, true])
}

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    check_sealed_env(rng)?;
    let mut nodes = [1, 2, 3].map(|n| Identity::from_seed([n; 32]));
    // Every key file that has existed, as a thief may have copied it.
    let mut copies = nodes.to_vec();
    let length = rng.any(&[0, 1, 63, 64, 65]);
    let bytes: Vec<u8> = (0..length).map(|_| rng.any(&[0, 1, b'x'])).collect();
    let sealed = Sealed::new("A", &Value::from(bytes.clone()), [9; 32], &nodes[0], 0);
    let mut sealed = sealed.ok_or("a node must be able to set a secret")?;
    let size = |length| {
        let sealed = Sealed::new("A", &Value::from(vec![1; length]), [9; 32], &nodes[0], 0);
        sealed.map(|it| it.encode().len())
    };
    check_equal("a record hides the length of a password", size(rng.below(64) as usize), size(0))?;
    let text = rng.any(&["", "a\nb", " ä ", "a\0"]);
    let file = [rng.any(&["", "\u{feff}"]), text, rng.any(&["", "\n", "\r\n"])].concat();
    let value = Value::from(file.into_bytes());
    let promise = "a variable has the text of a file, without what editors add";
    check_equal(promise, value.as_variable(), Some(text).filter(|it| !it.contains('\0')))?;
    let mut readers = BTreeMap::from([(nodes[0].id(), nodes[0].id())]);
    for step in 10..18 {
        let node = &mut nodes[rng.below(3) as usize];
        if rng.one_in(3) {
            *node = node
                .rotate(Identity::from_seed([step; 32]), WallTime::ZERO)
                .expect("the key is new");
            copies.push(node.clone());
        }
        let sharer = rng.any(&nodes);
        let chosen = nodes.iter().filter(|_| rng.one_in(2));
        let recipients: BTreeMap<_, _> = chosen.map(|it| (it.id(), it.newest().id())).collect();
        let removed: Vec<NodeId> =
            nodes.iter().map(Identity::id).filter(|_| rng.one_in(5)).collect();
        let before = readers.clone();
        if readers.contains_key(&sharer.id()) && !removed.contains(&sharer.id()) {
            readers.extend(recipients.clone());
            readers.retain(|node, _| !removed.contains(node));
        }
        if let Some(shared) = sealed.shared(&sharer, &recipients, &removed) {
            (readers != before)
                .then_some(())
                .ok_or("a secret must be rewritten only for other readers")?;
            sealed = Sealed::decode(&shared.encode()).ok_or("a stored secret must be readable")?;
        }
        check_equal(
            "a secret lists its readers",
            Vec::from_iter(sealed.readers()),
            readers.keys().copied().collect(),
        )?;
        for copy in &copies {
            let may_read = readers.get(&copy.id()).is_some_and(|key| copy.key(key).is_some());
            let read = sealed.open("A", copy).map(Vec::from);
            let promise = "exactly the keys with which a secret is shared read its value";
            check_equal(promise, read.as_ref(), may_read.then_some(&bytes))?;
        }
        check_equal("a secret is not read under another name", sealed.open("B", &sharer), None)?;
    }
    super::removals::check(rng)
}
