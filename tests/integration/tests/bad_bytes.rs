//! Runs every decoder on its seeds (intact, truncated and with flipped bits) and on random bytes.

use std::fs;
use std::path::PathBuf;

use proptest::prelude::*;
use quorate_tests::control;
use quorate_tests::decoders::{TARGETS, Target};
use quorate_tests::hostile::{hostile, is_listened_to};
use quorate_tests::seeds::{self, Seed};

fn seeds_of(target: &Target) -> Vec<Seed> {
    seeds::all().into_iter().filter(|seed| seed.target == target.name).collect()
}

fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../fuzz/seeds")
}

#[test]
fn every_decoder_accepts_its_seeds() {
    for target in TARGETS {
        let seeds = seeds_of(target);
        assert!(!seeds.is_empty(), "{} has seeds", target.name);
        for seed in seeds {
            assert!((target.run)(&seed.bytes), "{} refuses {}", target.name, seed.name);
        }
    }
}

/// Regression test over all inputs saved in `fuzz/seeds`.
#[test]
fn every_kept_input_is_tried() {
    let run = |name: &str| match TARGETS.iter().find(|target| target.name == name) {
        Some(target) => target.run,
        None => hostile as fn(&[u8]) -> bool,
    };
    let mut tried = 0;
    for folder in fs::read_dir(folder()).expect("the folder of seeds").flatten() {
        let name = folder.file_name().into_string().expect("a plain name");
        for file in fs::read_dir(folder.path()).expect("a folder of seeds").flatten() {
            let bytes = fs::read(file.path()).expect("a file of seeds");
            // The input may be rejected, but must not cause a panic.
            let _ = run(&name)(&bytes);
            tried += 1;
        }
    }
    assert!(tried >= TARGETS.len(), "{tried} inputs were there");
}

#[test]
fn truncated_input_is_rejected() {
    for target in TARGETS.iter().filter(|target| target.name != "frames") {
        for seed in seeds_of(target) {
            for cut in 0..seed.bytes.len() {
                let accepted = (target.run)(&seed.bytes[..cut]);
                assert!(!accepted, "{} accepts {} cut at {cut}", target.name, seed.name);
            }
        }
    }
}

#[test]
fn a_flipped_bit_is_refused_or_means_something_else() {
    for target in TARGETS {
        for seed in seeds_of(target) {
            // Flip every third bit.
            for bit in (0..seed.bytes.len() * 8).step_by(3) {
                let mut bytes = seed.bytes.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                let accepted = (target.run)(&bytes);
                // Tickets and tokens are case-insensitive.
                let text = ["ticket", "token"].contains(&target.name);
                let same = text && bytes.eq_ignore_ascii_case(&seed.bytes);
                let fine = !accepted || !target.authentic || same;
                assert!(fine, "{} accepts {} with bit {bit} flipped", target.name, seed.name);
            }
        }
    }
}

#[test]
fn the_hostile_peer_is_listened_to() {
    is_listened_to();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn noise_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
        for target in TARGETS {
            let accepted = (target.run)(&bytes);
            prop_assert!(!accepted || !target.authentic, "{} accepts noise", target.name);
        }
    }

    #[test]
    fn a_request_is_read_as_it_was_and_damaged_is_an_error_or_another(
        key: Vec<u8>,
        value: Vec<u8>,
        cut: usize,
        bit: usize,
    ) {
        control::request(key, value, cut, bit);
    }

    #[test]
    fn a_hostile_peer_breaks_nothing(program in proptest::collection::vec(any::<u8>(), 0..800)) {
        let _ = hostile(&program);
    }
}
