//! Fuzzes `bts_tests::fuzz::snapshot::snapshot`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| bts_tests::fuzz::snapshot::snapshot(bytes));
