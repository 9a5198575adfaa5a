//! Fuzzes `bts_tests::fuzz::decode::file_message`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| bts_tests::fuzz::decode::file_message(bytes));
