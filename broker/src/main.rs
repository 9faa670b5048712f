//! The binary `millrace`: `serve`, and the commands of `millrace_cli`.

mod cli;
mod serve;

fn main() -> std::process::ExitCode {
    cli::main()
}
