#![no_main]
libfuzzer_sys::fuzz_target!(|data: &[u8]| chancery_fuzz::authorities::ca_plugin_answer(data));
