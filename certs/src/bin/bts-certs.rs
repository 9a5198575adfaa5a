//! `bts-certs`: creates certificates and settings. See [`bts_certs::command`].

fn main() -> std::process::ExitCode {
    bts_certs::command::main("bts-certs", std::env::args_os())
}
