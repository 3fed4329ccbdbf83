//! Compiles the fuzz targets without libFuzzer. Checking their own workspace instead would compile
//! most dependencies again.

use std::collections::BTreeSet;

macro_rules! targets {
    ($($name:ident),* $(,)?) => {
        const COMPILED: &[&str] = &[$(stringify!($name)),*];

        #[path = "../../fuzz/fuzz_targets"]
        #[allow(dead_code, unused_attributes, reason = "each file is written as a program")]
        #[allow(deprecated, clippy::unwrap_used, reason = "they test the released interface")]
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

// Defined after the targets, so that they reach it through their imports.
macro_rules! fuzz_target {
    ($run:expr) => {
        fn fuzz_entry() {
            let _ = $run;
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
