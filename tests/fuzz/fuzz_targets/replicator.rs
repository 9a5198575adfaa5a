//! Fuzzes `bts_tests::fuzz::replicator::replicator`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| bts_tests::fuzz::replicator::replicator(bytes));
