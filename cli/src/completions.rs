//! `wrs completions`: generates completion scripts for bash, zsh and fish.

use clap::{Arg, ArgAction, ValueHint};
use clap_complete::Shell;
use wrs_core::unstable::pattern::words;
use wrs_core::unstable::settings::{VERSION, settings};
use wrs_core::unstable::text::is_same_name;

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::grammar::{Command, Grammar};
use crate::program::program;
use crate::stdio::Output;

/// The grammar of `completions`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "completions bash|zsh|fish",
    about: "Prints a shell script that completes commands, flags and their values. To enable it in every new \
            shell:\n\n\
            \x20 bash  echo 'source <(wrs completions bash)' >>~/.bashrc\n\
            \x20 zsh   echo 'source <(wrs completions zsh)' >>~/.zshrc    (after compinit)\n\
            \x20 fish  wrs completions fish >~/.config/fish/completions/wrs.fish",
    positionals: 1..=1,
    choices: "bash|zsh|fish",
    needs_node: false,
    ..Grammar::PLAIN
};

/// Prints the completion script for a shell. The shell may be given as a path, as in `$SHELL`.
pub(crate) async fn run(mut arguments: Arguments, commands: &[Command]) -> Result<(), Failure> {
    let given = arguments.next().unwrap_or_default();
    let shell = given.rsplit('/').next().unwrap_or_default();
    let shells = [("bash", Shell::Bash), ("zsh", Shell::Zsh), ("fish", Shell::Fish)];
    let known = shells.into_iter().find(|(name, _)| is_same_name(name, shell));
    let (_, shell) = known.ok_or_else(|| Failure::usage("completions are only available for bash, zsh and fish"))?;
    Output::new().last(script(shell, program(), commands).trim_end().as_bytes()).await
}

fn script(shell: Shell, program: &str, commands: &[Command]) -> String {
    // The script for bash would complete nothing after a command if the generator saw a hyphen in the program's name.
    let identifier = program.replace('-', "_");
    let topics = commands.iter().map(named);
    let mut root = clap::Command::new(&identifier)
        .version(VERSION)
        .disable_help_subcommand(true)
        .args(node_flags())
        .subcommands(commands.iter().map(subcommand))
        .subcommand(clap::Command::new("serve").about("start a server node").args(node_flags()))
        .subcommand(clap::Command::new("help").about("print the help for a command").subcommands(topics))
        .subcommand(clap::Command::new("version").about("print the version"));
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, &identifier, &mut script);
    let script = String::from_utf8_lossy(&script).replace(&identifier, program);
    // zsh would complete a flag as `--flag=`, after which it does not expand `~`.
    if shell == Shell::Zsh { script.replace("=[", "[") } else { script }
}

fn named(command: &Command) -> clap::Command {
    clap::Command::new(command.name).visible_aliases(command.alias).about(command.meaning)
}

fn subcommand(command: &Command) -> clap::Command {
    let flags = command.grammar.flags().flat_map(|flag| {
        let names = [flag.short, flag.name].into_iter().filter(|name| !name.is_empty());
        names.map(|name| arg(name, flag.value, flag.choices).help(words::fill(flag.meaning, "")).global(true))
    });
    let with_flags = named(command).disable_help_flag(true).args(flags);
    // The script for zsh completes no flag after an argument that takes several values.
    let files = || ["1", "2", "3", "4"].map(|position| Arg::new(position).value_hint(ValueHint::FilePath));
    match command.grammar.choices {
        "" => with_flags.args(files()),
        // The script for fish completes subcommands, but not the values of a positional argument.
        choices => {
            with_flags.subcommands(split(choices).into_iter().map(|word| clap::Command::new(word).args(files())))
        }
    }
}

/// The flags of a node's settings.
fn node_flags() -> impl Iterator<Item = Arg> {
    settings().flat_map(|setting| {
        let (placeholder, meaning) = (setting.placeholder, first_sentence(setting.meaning));
        // A placeholder such as `a|b` lists all valid values.
        let choices = if placeholder.contains('|') { placeholder } else { "" };
        setting.flags.into_iter().map(move |name| arg(&name, placeholder, choices).help(meaning))
    })
}

/// One spelling of a flag. It is not declared as an alias, because the script for fish would complete nothing after it.
fn arg(name: &str, placeholder: &str, choices: &str) -> Arg {
    let arg = match name.strip_prefix("--") {
        Some(long) => Arg::new(name.to_owned()).long(long.to_owned()),
        None => Arg::new(name.to_owned()).short(name.chars().nth(1)),
    };
    match placeholder {
        "" => arg.action(ArgAction::SetTrue),
        "FILE" | "PATH" | "DIR" => arg.value_hint(ValueHint::FilePath),
        _ if !choices.is_empty() => arg.value_parser(split(choices)),
        _ => arg.value_hint(ValueHint::Other),
    }
}

fn split(choices: &str) -> Vec<String> {
    words::fill(choices, "").split('|').map(str::to_owned).collect()
}

/// The part of a description that fits into a completion menu.
fn first_sentence(text: &str) -> &str {
    text.split_once(". ").map_or(text, |(first, _)| first).trim_end_matches('.')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;

    #[test]
    fn every_command_and_flag_is_offered_to_every_shell() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = script(shell, "wrs-glommio", &table());
            for Command { name, grammar, .. } in table() {
                assert!(script.contains(name), "{name}: {script}");
                for flag in grammar.flags() {
                    assert!(script.contains(flag.name.trim_start_matches('-')), "{}: {script}", flag.name);
                }
            }
            assert!(script.contains("port-api") && script.contains("push-pull") && script.contains("wrs-glommio"));
        }
    }

    #[test]
    fn zsh_completes_a_flag_without_an_equals_sign() {
        let script = script(Shell::Zsh, "wrs", &table());
        assert!(script.contains("'--data-dir[") && !script.contains("'--data-dir=["), "{script}");
    }

    #[test]
    fn a_setting_is_offered_with_its_first_sentence() {
        assert_eq!(first_sentence("Listens on 0.0.0.0 or ::. More."), "Listens on 0.0.0.0 or ::");
        assert_eq!(first_sentence("One sentence."), "One sentence");
    }
}
