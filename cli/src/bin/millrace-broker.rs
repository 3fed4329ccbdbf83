//! The `millrace-broker` executable.

#[global_allocator]
static ALLOCATOR: ring::allocations::Counting = ring::allocations::Counting;

fn main() -> std::process::ExitCode {
    millrace::broker::main(&millrace::controller::command())
}
