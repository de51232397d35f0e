//! Reports the branches of `core` that a run has reached to `sim mutate --unreached --also`.

use std::io::Write;

use quorate_core::machine::mutant;

pub const VARIABLE: &str = "QUORATE_MUTATE_REACHED";

pub fn report() {
    let Some(path) = std::env::var_os(VARIABLE) else { return };
    let line: String = mutant::reached().map(|probe| format!("{probe} ")).collect();
    // A single write, because parallel runs share the file.
    let file = std::fs::File::options().append(true).open(path);
    file.and_then(|mut file| file.write_all((line + "\n").as_bytes()))
        .expect("the coverage file is writable");
}
