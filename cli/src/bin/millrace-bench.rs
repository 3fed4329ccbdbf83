//! The `millrace-bench` executable.

fn main() -> std::process::ExitCode {
    millrace::bench::main()
}
