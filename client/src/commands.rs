//! The table of commands: what each is called and for, and what it takes. Parser, help, completions and manual page read it.

use wrs_core::config::ClientCommand;

use crate::grammar::{Command, Grammar};
use crate::{
    bench, completions, connect, create, delete, echo, hook, list, manual, operate, publish, recall, reply, request,
    subscribe, token,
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

/// Every command, in the order of `--help`.
pub fn table() -> Vec<Command> {
    let row = |(command, name, meaning): (ClientCommand, _, _)| Command {
        name,
        alias: command.alias(),
        meaning,
        grammar: grammar(command),
    };
    ClientCommand::ALL.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::help::help;

    #[test]
    fn every_command_has_help_that_fits_a_small_terminal() {
        for (command, name, _) in ClientCommand::ALL {
            let grammar = grammar(command);
            let text = help(&grammar, "wrs");
            assert!(text.starts_with(&format!("usage: wrs {name}")), "{text}");
            assert_eq!(text.contains("--url") && text.contains("--auth"), command.needs_node(), "{text}");
            assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
            assert!(text.lines().count() < 24, "with the next prompt it fits: {text}");
        }
    }
}
