//! The table of commands: what each is called and for, and what it takes. Parser, help, completions and manual page read it.

use wrs_core::config::{ClientCommand, ExtraCommand};

use crate::grammar::{Command, Grammar};
use crate::{
    bench, completions, connect, connections, create, dead, delete, echo, hook, jwt, list, manual, operate, publish,
    recall, reply, request, subscribe, token, work,
};

/// What a command takes.
pub fn grammar(command: ClientCommand) -> Grammar {
    match command {
        ClientCommand::Create => create::GRAMMAR,
        ClientCommand::List => list::GRAMMAR,
        ClientCommand::Delete => delete::GRAMMAR,
        ClientCommand::Token => token::GRAMMAR,
        ClientCommand::Connect => connect::GRAMMAR,
        ClientCommand::Sub => subscribe::GRAMMAR,
        ClientCommand::History => recall::GRAMMAR,
        ClientCommand::Hook => hook::GRAMMAR,
        ClientCommand::Pub => publish::GRAMMAR,
        ClientCommand::Req => request::GRAMMAR,
        ClientCommand::Reply => reply::GRAMMAR,
        ClientCommand::Echo => echo::GRAMMAR,
        ClientCommand::Bench => bench::GRAMMAR,
        ClientCommand::Health => operate::HEALTH,
        ClientCommand::Cluster => operate::CLUSTER,
        ClientCommand::Reset => operate::RESET,
        ClientCommand::Completions => completions::GRAMMAR,
        ClientCommand::Man => manual::GRAMMAR,
    }
}

/// The same for a command that is not a [`ClientCommand`].
pub fn extra_grammar(command: ExtraCommand) -> Grammar {
    match command {
        ExtraCommand::Close => crate::close::GRAMMAR,
        ExtraCommand::Jwt => jwt::GRAMMAR,
        ExtraCommand::Connections => connections::GRAMMAR,
        ExtraCommand::Work => work::GRAMMAR,
        ExtraCommand::Dead => dead::GRAMMAR,
        _ => Grammar::PLAIN,
    }
}

/// Every command, in the order of `--help`.
pub fn table() -> Vec<Command> {
    let row = |(command, name, meaning): (ClientCommand, _, _)| Command {
        name,
        alias: command.alias(),
        meaning,
        grammar: grammar(command),
    };
    let extra = |&(command, name, meaning)| Command { name, alias: None, meaning, grammar: extra_grammar(command) };
    ClientCommand::ALL.into_iter().map(row).chain(ExtraCommand::ALL.iter().map(extra)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::help::help;

    #[test]
    fn every_command_has_help_that_fits_a_small_terminal() {
        assert!(ClientCommand::ALL.iter().all(|(it, ..)| grammar(*it).needs_node == it.needs_node()));
        for Command { name, grammar, .. } in table() {
            let text = help(&grammar, "wrs");
            assert!(text.starts_with(&format!("usage: wrs {name}")), "{text}");
            assert_eq!(text.contains("--url") && text.contains("--auth"), grammar.needs_node, "{text}");
            assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
            assert!(text.lines().count() < 24, "with the next prompt it fits: {text}");
        }
    }
}
