//! Compiles the fuzz targets without libFuzzer. Checking their own workspace instead would compile
//! most dependencies again.

use std::collections::BTreeSet;

macro_rules! targets {
    ($($name:ident),* $(,)?) => {
        const COMPILED: &[&str] = &[$(stringify!($name)),*];

        #[path = "../../fuzz/fuzz_targets"]
        #[allow(dead_code, unused_attributes, reason = "each file is written as a program")]
        #[allow(clippy::unwrap_used, reason = "a panic is how a target fails")]
        mod targets {
            $(mod $name;)*
        }
    };
}

targets!(
    batch,
    compressed_records,
    control_frame,
    control_handshake,
    control_log_entry,
    control_peer,
    control_snapshot,
    control_state,
    frames,
    log_directory,
    log_forged,
    metadata_image,
    request,
    response,
    sasl,
    scram
);

fn takes_arbitrary_input<'a, T: arbitrary::Arbitrary<'a>>(_run: fn(T)) {}

// Defined after the targets, so that they reach it through their imports.
macro_rules! fuzz_target {
    ($run:expr) => {
        fn fuzz_entry() {
            crate::fuzz::takes_arbitrary_input($run);
        }
    };
}
pub(crate) use fuzz_target;

#[test]
fn every_fuzz_target_is_compiled() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/fuzz_targets");
    let entries = std::fs::read_dir(directory).unwrap();
    let files = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let compiled = COMPILED.iter().map(|name| format!("{name}.rs"));
    assert_eq!(BTreeSet::from_iter(files), BTreeSet::from_iter(compiled));
}

/// The targets compile here with this crate's dependencies, and under libFuzzer with their own.
#[test]
fn the_fuzz_manifest_has_every_target_and_dependency() {
    let manifest = include_str!("../../fuzz/Cargo.toml");
    let lines = include_str!("../../Cargo.toml").lines();
    let available = lines.filter_map(|line| line.strip_suffix(".workspace = true"));
    let missing =
        Vec::from_iter(available.filter(|name| !manifest.contains(&format!("\n{name} = "))));
    for name in COMPILED {
        let path = format!("fuzz_targets/{name}.rs");
        assert!(
            manifest.contains(&format!("path = \"{path}\"")),
            "{path} has no [[bin]]"
        );
        let source =
            std::fs::read_to_string(format!("{}/fuzz/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        assert!(source.contains("#![no_main]"), "{path} lacks #![no_main]");
        for dependency in &missing {
            let is_used = source
                .lines()
                .any(|line| super::uses_crate(line, &dependency.replace('-', "_")));
            assert!(!is_used, "{path} needs {dependency}");
        }
    }
}
