//! Fuzzes `bts_tests::fuzz::keeper::keeper`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| bts_tests::fuzz::keeper::keeper(bytes));
