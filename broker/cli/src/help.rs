//! The list of commands in `--help`, in groups. clap has only one heading for them.

use clap::Command;

/// Headings with their commands. A program leaves out the commands that it does not have.
const GROUPS: [(&str, &str); 9] = [
    ("Run", "serve"),
    (
        "Send and receive",
        "publish request consume read watch last-values",
    ),
    (
        "Inspect",
        "status overview list describe peek search dead-letters route quotas ui report",
    ),
    (
        "Repair queues and topics",
        "redrive retry cancel outboxes purge trim pause resume",
    ),
    (
        "Declare",
        "declare change delete bind unbind policy export topology import",
    ),
    ("Clients", "groups transactions sessions connections"),
    (
        "Nodes and shards",
        "nodes shards set-shards drain can-stop undrain cordon uncordon forget transfer move",
    ),
    ("Backup and recovery", "backup link recover restore"),
    ("Shell", "completion"),
];

/// Lists the commands of a program by groups. Those that have none come last.
pub(crate) fn grouped(program: Command) -> Command {
    let styles = program.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let visible = program.get_subcommands().filter(|it| !it.is_hide_set());
    let mut left: Vec<&Command> = visible.collect();
    let width = left.iter().map(|it| it.get_name().len()).max().unwrap_or(0);
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    let mut add = |heading: &str, commands: Vec<&Command>| {
        if !commands.is_empty() {
            text.push_str(&format!("\n{header}{heading}:{header:#}\n"));
        }
        for command in commands {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            text.push_str(&format!("  {literal}{name:width$}{literal:#}  {about}\n"));
        }
    };
    for (heading, names) in GROUPS {
        let take = |name| Some(left.remove(left.iter().position(|it| it.get_name() == name)?));
        add(heading, names.split(' ').filter_map(take).collect());
    }
    add("Other", left);
    text.push_str(&format!("\n{header}Options:{header:#}\n"));
    program.help_template(text + "{options}{after-help}")
}
