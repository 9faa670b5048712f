//! The binary `millrace`: `serve`, and the commands of `millrace_cli`.

mod cli;
mod serve;

fn main() -> std::process::ExitCode {
    millrace_cli::use_builtin_name_lookup();
    cli::main()
}
