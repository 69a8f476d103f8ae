//! The table of commands with their names, descriptions and grammars. The parser, help, completions and man page all use it.

use wrs_core::config::Subcommand;

use crate::grammar::{Command, Grammar};
use crate::help::help;
use crate::{
    bench, completions, connect, connections, create, dead, delete, echo, history, hook, jwt, list, manual, operate,
    publish, reply, request, subscribe, token, work,
};

/// Returns the grammar of a command.
pub(crate) fn grammar(command: Subcommand) -> Grammar {
    match command {
        Subcommand::Create => create::GRAMMAR,
        Subcommand::Update => crate::update::GRAMMAR,
        Subcommand::List => list::GRAMMAR,
        Subcommand::Delete => delete::GRAMMAR,
        Subcommand::Token => token::GRAMMAR,
        Subcommand::Connect => connect::GRAMMAR,
        Subcommand::Sub => subscribe::GRAMMAR,
        Subcommand::History => history::GRAMMAR,
        Subcommand::Hook => hook::GRAMMAR,
        Subcommand::Pub => publish::GRAMMAR,
        Subcommand::Req => request::GRAMMAR,
        Subcommand::Reply => reply::GRAMMAR,
        Subcommand::Echo => echo::GRAMMAR,
        Subcommand::Bench => bench::GRAMMAR,
        Subcommand::Health => operate::HEALTH,
        Subcommand::Cluster => operate::CLUSTER,
        Subcommand::Reset => operate::RESET,
        Subcommand::Completions => completions::GRAMMAR,
        Subcommand::Man => manual::GRAMMAR,
        Subcommand::Close => crate::close::GRAMMAR,
        Subcommand::Jwt => jwt::GRAMMAR,
        Subcommand::Connections => connections::GRAMMAR,
        Subcommand::Recheck => crate::recheck::GRAMMAR,
        Subcommand::Work => work::GRAMMAR,
        Subcommand::Tasks => crate::tasks::GRAMMAR,
        Subcommand::Dead => dead::GRAMMAR,
        Subcommand::Schedules => crate::schedules::GRAMMAR,
        Subcommand::Backup => crate::backup::GRAMMAR,
        Subcommand::Restore => crate::restore::GRAMMAR,
        Subcommand::Outbox => crate::outbox::GRAMMAR,
        Subcommand::Erase => crate::erase::GRAMMAR,
        Subcommand::Init => crate::init::GRAMMAR,
        Subcommand::TestServer => crate::test_server::GRAMMAR,
        Subcommand::Check => crate::settings::CHECK,
        Subcommand::Settings => crate::settings::GRAMMAR,
        _ => Grammar::PLAIN,
    }
}

/// Every command, in the order of `--help`.
pub(crate) fn table() -> Vec<Command> {
    let row = |&(command, name, meaning): &(Subcommand, _, _)| Command {
        name,
        alias: command.alias(),
        meaning,
        grammar: grammar(command),
    };
    Subcommand::TABLE.iter().map(row).collect()
}

/// Returns the name and the help text of every command, for the manual.
pub fn help_texts() -> impl Iterator<Item = (&'static str, String)> {
    table().into_iter().map(|command| (command.name, help(&command.grammar, "wrs")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_help_that_fits_a_small_terminal() {
        assert!(Subcommand::TABLE.iter().all(|(command, ..)| command.uses_settings() || !grammar(*command).needs_node));
        for Command { name, grammar, .. } in table() {
            let text = help(&grammar, "wrs");
            assert!(text.starts_with(&format!("usage: wrs {name}")), "{text}");
            assert_eq!(text.contains("--url") && text.contains("--auth"), grammar.needs_node, "{text}");
            assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
            assert!(text.lines().count() < 24, "the help and the next prompt must fit: {text}");
        }
    }
}
