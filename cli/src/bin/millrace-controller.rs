//! The `millrace-controller` executable.

fn main() -> std::process::ExitCode {
    millrace::controller::main(&millrace::broker::command())
}
