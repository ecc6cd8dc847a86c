//! The `flotilla` binary.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    flotilla_app::main(env!("FLOTILLA_COMMIT"))
}
