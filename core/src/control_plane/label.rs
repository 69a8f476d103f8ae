//! The *label* of a snapshot or backup: its first byte, which is the protocol version required to read it. A reader calls anything that it
//! cannot decode damaged, unless the label is above its own version.
//!
//! Invariant: a label is at least the version of every log entry that would recreate the contents. So a record declares its version in one
//! place, [`Logged::since`].

use super::VERSION;
use super::codec::Logged;
use crate::base::id::ChannelId;
use crate::model::catalogue::{Catalogue, Command};
use crate::model::storage::StorageCommand;
use crate::record::versions::FIRST_VERSION;
use crate::webhook::HookChange;

fn of_commands(commands: impl Iterator<Item = Command>) -> u8 {
    commands.map(|command| Logged { from: None, command }.since()).fold(FIRST_VERSION, u8::max)
}

/// The version that a channel needs, with its webhooks and scoped tokens.
pub(super) fn of_channel(catalogue: &Catalogue, channel: ChannelId) -> u8 {
    let creation = catalogue.get(channel).map(|entry| Command::create(channel, entry.channel.clone()));
    let hooks = catalogue.hooks().of(channel).map(|(id, hook)| Command::Hook {
        channel,
        id,
        change: HookChange::Create(Box::new(hook.clone())),
    });
    let tokens =
        catalogue.scoped_tokens().of(channel).map(|token| Command::Admit { channel, scoped_token: *token, at: 0 });
    of_commands(creation.into_iter().chain(hooks).chain(tokens))
}

/// The version that everything but the channels needs.
pub(super) fn of_rest(catalogue: &Catalogue) -> u8 {
    let revocations = catalogue.revocations().range(None).map(|(user, revocation)| Command::RevokeUser {
        user: user.clone(),
        revocation,
        at: 0,
    });
    let storage = Some(catalogue.storage()).filter(|storage| storage.is_in_use());
    let installation = catalogue.installation().map(|new| Command::Identify { old: None, new: Some(new) });
    of_commands(
        revocations
            .chain(installation)
            .chain(storage.map(|storage| Command::Storage(StorageCommand::Replace(storage.clone())))),
    )
}

/// Returns the label of a snapshot if only a newer release can read it.
pub(crate) fn if_newer(snapshot: &[u8]) -> Option<u8> {
    snapshot.first().copied().filter(|label| *label > VERSION)
}
