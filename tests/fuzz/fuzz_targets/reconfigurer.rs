//! Fuzzes `bts_tests::fuzz::reconfigurer::reconfigurer`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| bts_tests::fuzz::reconfigurer::reconfigurer(bytes));
