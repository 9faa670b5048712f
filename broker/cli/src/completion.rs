//! `millrace completion`, and the completions that kubectl asks its plugins for.

use clap::{Arg, Command};
use clap_complete::Shell;

use crate::exit::Failure;
use crate::output;

/// Options of `millrace completion`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The shell that loads the script
    shell: Shell,
}

/// Prints the script that completes the commands and options of `program`.
///
/// # Errors
/// When stdout cannot be written.
pub fn run(args: &Args, program: Command) -> Result<(), Failure> {
    output::text(&script(args.shell, program))
}

fn script(shell: Shell, mut program: Command) -> String {
    let (name, mut script) = (program.get_name().to_owned(), Vec::new());
    clap_complete::generate(shell, &mut program, &name, &mut script);
    // For bash, clap_complete spells a hyphen in the program's name in two ways, which then fail
    // to match each other.
    let script = String::from_utf8_lossy(&script);
    script.replace(&name.replace('-', "__subcmd__"), &name.replace('-', "__"))
}

/// The commands, options or values that can take the place of the last of these words.
#[must_use]
pub fn candidates(mut program: Command, words: &[String]) -> Vec<String> {
    program.build();
    let last = words.split_last();
    let (begun, before) = last.map_or(("", words), |(last, before)| (last.as_str(), before));
    let (mut command, mut option): (_, Option<&Arg>) = (&program, None);
    for word in before {
        if option.take().is_none() {
            command = command.find_subcommand(word).unwrap_or(command);
            let mut with_values = command
                .get_opts()
                .filter(|it| it.get_action().takes_values());
            option = with_values.find(|it| spellings(it).any(|name| name == *word));
        }
    }
    let values = |arg: &Arg| {
        let values = arg.get_possible_values().into_iter();
        values.map(|value| value.get_name().to_owned())
    };
    let shown = command.get_arguments().filter(|it| !it.is_hide_set());
    let mut all: Vec<String> = match option {
        Some(option) => values(option).collect(),
        None if begun.starts_with('-') => shown.flat_map(spellings).collect(),
        None => {
            let names = command.get_subcommands().map(|it| it.get_name().to_owned());
            let values = command.get_positionals().flat_map(values);
            names.chain(values).collect()
        }
    };
    all.retain(|it| it.starts_with(begun));
    all
}

fn spellings(arg: &Arg) -> impl Iterator<Item = String> + use<> {
    let long = arg.get_long().map(|long| format!("--{long}"));
    let short = arg.get_short().map(|short| format!("-{short}"));
    long.into_iter().chain(short)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bash_completes_the_options_of_a_program_with_a_hyphen() {
        let purge = Command::new("purge").arg(Arg::new("dry").long("dry-run"));
        let script = script(Shell::Bash, Command::new("a-b").subcommand(purge));
        let ask = "COMP_WORDS=(a-b purge --d); COMP_CWORD=2; _a__b a-b --d purge; echo $COMPREPLY";
        let mut bash = std::process::Command::new("bash");
        let said = bash.args(["-c", &format!("{script}\n{ask}")]).output();
        assert_eq!(said.unwrap().stdout, b"--dry-run\n");
    }
}
