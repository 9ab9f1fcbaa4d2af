//! Runs libFuzzer on the target that `CHANCERY_FUZZ_TARGET` names. One program for all targets is
//! linked only once.

#![no_main]

use std::sync::LazyLock;

static BODY: LazyLock<fn(&[u8])> = LazyLock::new(|| {
    let wanted = std::env::var("CHANCERY_FUZZ_TARGET").unwrap_or_default();
    chancery_fuzz::targets()
        .find(|(name, _)| *name == wanted)
        .expect("CHANCERY_FUZZ_TARGET must name a folder of tests/fuzz/corpus")
        .1
});

libfuzzer_sys::fuzz_target!(|data: &[u8]| BODY(data));
