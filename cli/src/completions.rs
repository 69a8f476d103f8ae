//! `wrs completions`: generates completion scripts for bash, zsh and fish.

use std::fmt::Write;

use wrs_core::unstable::pattern::words;
use wrs_core::unstable::settings::settings;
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

/// The kind of value that a flag takes.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Value {
    /// The flag is a switch.
    None,
    /// Free text, which cannot be completed.
    Any,
    /// A file path.
    File,
    /// One of a fixed set of choices.
    One(Vec<String>),
}

impl Value {
    fn of(placeholder: &str, choices: &str) -> Value {
        match placeholder {
            "" => Value::None,
            "FILE" | "PATH" => Value::File,
            _ if !choices.is_empty() => Value::One(split(choices)),
            _ => Value::Any,
        }
    }
}

/// A flag to complete, with all of its spellings.
struct FlagCompletion {
    names: Vec<String>,
    value: Value,
    meaning: String,
}

/// The completions after one command. An empty `command` stands for the top level.
struct CommandCompletions {
    command: &'static str,
    /// The positional words, each with its description.
    words: Vec<(String, String)>,
    flags: Vec<FlagCompletion>,
}

/// Prints the completion script for a shell. The shell may be given as a path, as in `$SHELL`.
pub(crate) async fn run(mut arguments: Arguments, commands: &[Command]) -> Result<(), Failure> {
    let given = arguments.next().unwrap_or_default();
    let shell = given.rsplit('/').next().unwrap_or_default();
    let shells = [("bash", bash as fn(&str, &[CommandCompletions]) -> String), ("zsh", zsh), ("fish", fish)];
    let known = shells.into_iter().find(|(name, _)| is_same_name(name, shell));
    let (_, write) = known.ok_or_else(|| Failure::usage("completions are only available for bash, zsh and fish"))?;
    Output::new().last(write(program(), &all_completions(commands)).trim_end().as_bytes()).await
}

fn split(choices: &str) -> Vec<String> {
    words::fill(choices, "").split('|').filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn all_completions(commands: &[Command]) -> Vec<CommandCompletions> {
    let named = |(name, meaning): (&str, &str)| (name.to_owned(), meaning.to_owned());
    let spellings = || commands.iter().flat_map(|command| command.names().map(move |name| (name, command)));
    let names: Vec<(String, String)> = spellings().map(|(name, command)| named((name, command.meaning))).collect();
    let others =
        [("serve", "start a server node"), ("help", "print the help for a command"), ("version", "print the version")];
    let mut all_completions = vec![
        CommandCompletions {
            command: "",
            words: names.iter().cloned().chain(others.map(named)).collect(),
            flags: of_node(),
        },
        CommandCompletions { command: "serve", words: Vec::new(), flags: of_node() },
        CommandCompletions { command: "help", words: names, flags: Vec::new() },
    ];
    all_completions.extend(spellings().map(|(name, Command { grammar, .. })| {
        let flags = grammar.flags().map(|flag| FlagCompletion {
            names: [flag.short, flag.name].into_iter().filter(|name| !name.is_empty()).map(str::to_owned).collect(),
            value: Value::of(flag.value, flag.choices),
            meaning: words::fill(flag.meaning, ""),
        });
        let words = split(grammar.choices).into_iter().map(|word| (word, String::new())).collect();
        CommandCompletions { command: name, words, flags: flags.collect() }
    }));
    all_completions
}

/// The flags of a node: its settings, `--help` and `--version`.
fn of_node() -> Vec<FlagCompletion> {
    let setting = settings().map(|setting| FlagCompletion {
        names: setting.flags,
        // A placeholder such as `a|b` lists all valid values.
        value: Value::of(setting.placeholder, if setting.placeholder.contains('|') { setting.placeholder } else { "" }),
        meaning: first_sentence(setting.meaning).to_owned(),
    });
    let text = |short: &str, long: &str, meaning: &str| FlagCompletion {
        names: vec![short.to_owned(), long.to_owned()],
        value: Value::None,
        meaning: meaning.to_owned(),
    };
    setting.chain([text("-h", "--help", "print the help"), text("-V", "--version", "print the version")]).collect()
}

/// The part of a description that fits into a completion menu.
fn first_sentence(text: &str) -> &str {
    text.split_once(". ").map_or(text, |(first, _)| first).trim_end_matches('.')
}

/// The name of the shell function that completes `program`.
fn function(program: &str) -> String {
    format!("_{}", program.replace('-', "_"))
}

/// A `case` pattern that matches any command: `create|list|…`.
fn any_command(all_completions: &[CommandCompletions]) -> String {
    let names: Vec<&str> =
        all_completions.iter().map(|completions| completions.command).filter(|name| !name.is_empty()).collect();
    names.join("|")
}

/// A `case` pattern that matches this command with this flag before the cursor.
fn case_pattern(completions: &CommandCompletions, flag: &FlagCompletion) -> String {
    flag.names.iter().map(|name| format!("\"{} {name}\"", completions.command)).collect::<Vec<_>>().join("|")
}

/// Quotes text for a POSIX shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

fn bash(program: &str, all_completions: &[CommandCompletions]) -> String {
    let function = function(program);
    let mut values = String::new();
    let mut offers = String::new();
    // Writing to a String cannot fail.
    for completions in all_completions {
        for flag in &completions.flags {
            let _ = match &flag.value {
                Value::None => continue,
                Value::One(choices) => {
                    writeln!(
                        values,
                        "        {}) words={} ;;",
                        case_pattern(completions, flag),
                        quoted(&choices.join(" "))
                    )
                }
                // Without candidates, bash falls back to completing file names.
                Value::Any | Value::File => writeln!(values, "        {}) return ;;", case_pattern(completions, flag)),
            };
        }
        let words = completions.words.iter().map(|(word, _)| word);
        let words: Vec<&str> =
            words.chain(completions.flags.iter().flat_map(|flag| &flag.names)).map(String::as_str).collect();
        let _ = writeln!(offers, "            \"{}\") words={} ;;", completions.command, quoted(&words.join(" ")));
    }
    format!(
        "# Completions of {program} for bash.\n\
         {function}() {{\n    \
         local word=\"${{COMP_WORDS[COMP_CWORD]}}\" before=\"${{COMP_WORDS[COMP_CWORD-1]}}\" command=\"\" words=\"\" i\n    \
         for ((i = 1; i < COMP_CWORD; i++)); do\n        \
         case \"${{COMP_WORDS[i]}}\" in\n            \
         {commands}) command=\"${{COMP_WORDS[i]}}\"; break ;;\n        \
         esac\n    done\n    \
         COMPREPLY=()\n    \
         case \"$command $before\" in\n{values}        \
         *)\n        case \"$command\" in\n{offers}        esac ;;\n    \
         esac\n    \
         COMPREPLY=($(compgen -W \"$words\" -- \"$word\"))\n}}\n\
         complete -o default -F {function} {program}\n",
        commands = any_command(all_completions),
    )
}

/// Formats a word and its description as an entry for zsh's `_describe`.
fn item(word: &str, meaning: &str) -> String {
    let colon = if meaning.is_empty() { "" } else { ":" };
    format!("\n                {}", quoted(&format!("{word}{colon}{meaning}")))
}

fn zsh(program: &str, all_completions: &[CommandCompletions]) -> String {
    let function = function(program);
    let mut values = String::new();
    let mut offers = String::new();
    for completions in all_completions {
        for flag in &completions.flags {
            let pattern = case_pattern(completions, flag);
            let _ = match &flag.value {
                Value::None => continue,
                Value::One(choices) => {
                    writeln!(values, "        {pattern}) compadd -- {}; return ;;", choices.join(" "))
                }
                Value::File => writeln!(values, "        {pattern}) _files; return ;;"),
                Value::Any => writeln!(values, "        {pattern}) return ;;"),
            };
        }
        let words: String = completions.words.iter().map(|(word, meaning)| item(word, meaning)).collect();
        let of_flag =
            |flag: &FlagCompletion| flag.names.iter().map(|name| item(name, &flag.meaning)).collect::<String>();
        let flags: String = completions.flags.iter().map(of_flag).collect();
        let _ = writeln!(
            offers,
            "        \"{}\")\n            found=({words})\n            flags=({flags}) ;;",
            completions.command
        );
    }
    format!(
        "#compdef {program}\n\
         # Completions of {program} for zsh.\n\
         {function}() {{\n    \
         local command=\"\" i\n    \
         local -a found flags\n    \
         for ((i = 2; i < CURRENT; i++)); do\n        \
         case \"${{words[i]}}\" in\n            \
         {commands}) command=\"${{words[i]}}\"; break ;;\n        \
         esac\n    done\n    \
         case \"$command ${{words[CURRENT-1]}}\" in\n{values}    esac\n    \
         case \"$command\" in\n{offers}    esac\n    \
         if [[ \"${{words[CURRENT]}}\" == -* ]]; then _describe -o flag flags; return; fi\n    \
         if (( $#found )); then _describe word found; else _files; fi\n}}\n\
         # The file is either a function of the completion system's or sourced behind compinit.\n\
         if [[ \"${{funcstack[1]}}\" == \"{function}\" ]]; then {function} \"$@\"; else compdef {function} {program}; fi\n",
        commands = any_command(all_completions),
    )
}

fn fish(program: &str, all_completions: &[CommandCompletions]) -> String {
    let quoted = |text: &str| format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"));
    let mut out = format!("# Completions of {program} for fish.\ncomplete -c {program} -f\n");
    for completions in all_completions {
        let when = match completions.command {
            "" => "__fish_use_subcommand".to_owned(),
            name => quoted(&format!("__fish_seen_subcommand_from {name}")),
        };
        for (word, meaning) in &completions.words {
            let _ = writeln!(out, "complete -c {program} -n {when} -a {word} -d {}", quoted(meaning));
        }
        for flag in &completions.flags {
            let _ = write!(out, "complete -c {program} -n {when}");
            for name in &flag.names {
                let _ = match name.strip_prefix("--") {
                    Some(long) => write!(out, " -l {long}"),
                    None => write!(out, " -s {}", name.trim_start_matches('-')),
                };
            }
            let _ = match &flag.value {
                Value::None => Ok(()),
                Value::Any => write!(out, " -x"),
                Value::File => write!(out, " -r -F"),
                Value::One(choices) => write!(out, " -x -a {}", quoted(&choices.join(" "))),
            };
            let _ = writeln!(out, " -d {}", quoted(&flag.meaning));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;

    #[test]
    fn every_command_and_flag_is_offered_to_every_shell() {
        let all_completions = all_completions(&table());
        for write in [bash, zsh, fish] {
            let script = write("wrs-glommio", &all_completions);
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
    fn an_alias_completes_like_its_command() {
        let all_completions = all_completions(&table());
        let flags = |command| {
            let completions = all_completions.iter().find(|completions| completions.command == command).unwrap();
            completions.flags.iter().map(|flag| &flag.names).collect::<Vec<_>>()
        };
        for (alias, name) in [("publish", "pub"), ("subscribe", "sub")] {
            assert!(all_completions[0].words.iter().any(|(word, _)| word == alias), "{alias}");
            assert_eq!(flags(alias), flags(name));
        }
        assert!(flags("").iter().any(|names| names.iter().any(|name| name == "--port")));
    }

    #[test]
    fn a_setting_is_offered_with_its_first_sentence() {
        assert_eq!(first_sentence("Listens on 0.0.0.0 or ::. More."), "Listens on 0.0.0.0 or ::");
        assert_eq!(first_sentence("One sentence."), "One sentence");
    }

    #[test]
    fn quotes_in_descriptions_are_escaped() {
        assert_eq!(quoted("the node's"), "'the node'\\''s'");
    }
}
