//! The `millrace` executable.

fn main() -> std::process::ExitCode {
    millrace::program::main()
}
