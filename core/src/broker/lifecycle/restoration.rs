//! Replaces the catalogue with a snapshot's, by applying the differences in steps.

use std::mem::take;
use std::vec;

use crate::base::id::ChannelId;
use crate::broker::Broker;
use crate::broker::channels::changes;
use crate::context::Cx;
use crate::control_plane::State;
use crate::model::catalogue::{Catalogue, Command};
use crate::model::channel::Channel;
use crate::model::members::Members;
use crate::model::storage::StorageCommand;
use crate::peer_message::NodeCommand;

/// The parts of the catalogue, in the order in which they are compared with the snapshot.
#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The catalogue's channels after this one. The deletions come first, because they free the names.
    OldChannels(Option<ChannelId>),
    NewChannels,
    Revocations,
    Installation,
    Storage,
    Webhooks,
    Tokens,
    Done,
}

/// The part of a snapshot that has not been applied yet. Nothing else may change the catalogue until it is.
#[derive(Debug)]
pub(crate) struct Restoration {
    state: State,
    channels: vec::IntoIter<(ChannelId, Channel)>,
    stage: Stage,
    /// The differences that were found, and wait for their turn.
    differences: vec::IntoIter<Command>,
}

impl Restoration {
    pub(crate) fn new(mut state: State) -> Self {
        let channels = take(&mut state.channels).into_iter();
        Restoration { state, channels, stage: Stage::OldChannels(None), differences: Default::default() }
    }

    /// The number of the snapshot's last change.
    pub(crate) fn number(&self) -> u64 {
        self.state.number
    }

    /// Finds the next differences. Returns the number of unchanged channels among the at most `limit` that it has compared.
    fn compare(&mut self, catalogue: &Catalogue, limit: usize) -> usize {
        let (state, mut compared) = (&mut self.state, 0);
        let (differences, next): (Vec<_>, _) = match self.stage {
            Stage::OldChannels(mut after) => {
                let old =
                    catalogue.range(after).take(limit).inspect(|(id, _)| (after, compared) = (Some(*id), compared + 1));
                let wanted = self.channels.as_slice();
                let deletions = old.filter_map(|(id, entry)| changes::deletion(wanted, id, &entry.channel)).collect();
                (deletions, if compared < limit { Stage::NewChannels } else { Stage::OldChannels(after) })
            }
            Stage::NewChannels => {
                compared = limit.min(self.channels.len());
                let new = self.channels.by_ref().take(limit);
                let differences =
                    new.filter_map(|(id, channel)| changes::creation_or_update(catalogue, id, channel)).collect();
                (differences, if compared < limit { Stage::Revocations } else { Stage::NewChannels })
            }
            Stage::Revocations => (changes::revocation_changes(catalogue, &state.revocations), Stage::Installation),
            Stage::Installation => {
                let (old, new) = (catalogue.installation(), state.installation);
                (Vec::from_iter((old != new).then_some(Command::Identify { old, new })), Stage::Storage)
            }
            Stage::Storage if *catalogue.storage() == state.storage => (Vec::new(), Stage::Webhooks),
            Stage::Storage => {
                (vec![Command::Storage(StorageCommand::Replace(take(&mut state.storage)))], Stage::Webhooks)
            }
            Stage::Webhooks => (changes::webhook_changes(catalogue, take(&mut state.hooks)), Stage::Tokens),
            Stage::Tokens => (changes::token_changes(catalogue, take(&mut state.scoped_tokens)), Stage::Done),
            Stage::Done => (Vec::new(), Stage::Done),
        };
        self.stage = next;
        self.differences = differences.into_iter();
        compared.saturating_sub(self.differences.len())
    }
}

impl Broker {
    /// On shard 0: applies a snapshot until `budget` is used up. Each change and each unchanged channel costs one. Returns true once
    /// all of it is applied.
    pub(crate) fn restore(&mut self, cx: &mut Cx, restoration: &mut Restoration, budget: &mut usize) -> bool {
        while *budget > 0 {
            let differences: Vec<_> = restoration.differences.by_ref().take(*budget).collect();
            if !differences.is_empty() {
                *budget -= differences.len();
                self.apply_differences(cx, restoration.number(), differences);
            } else if matches!(restoration.stage, Stage::Done) {
                let State { number, ref mut members, left, .. } = restoration.state;
                self.restore_members(cx, number, take(members), left);
                return true;
            } else {
                *budget -= restoration.compare(self.catalogue(), *budget);
            }
        }
        false
    }

    /// This comes last and has the snapshot's number, so that its acknowledgement covers everything.
    fn restore_members(&mut self, cx: &mut Cx, number: u64, members: Members, left: bool) {
        self.send_command_to_siblings(cx, || NodeCommand::Members(number, Box::new(members.clone())));
        self.set_members(cx, members, left);
    }

    /// The deletions come first and get a version of their own, because the siblings must see that a replaced webhook was absent.
    fn apply_differences(&mut self, cx: &mut Cx, number: u64, commands: Vec<Command>) {
        let mut commands = commands.into_iter().peekable();
        while let Some(deletion) = commands.next_if(changes::is_deletion) {
            self.change_catalogue(cx, 0, deletion);
        }
        self.share_catalogue(cx, 0);
        for command in commands {
            let needs_confirmation = matches!(
                &command,
                Command::Create { channel, .. } | Command::Convert { channel, .. } if !channel.is_basic()
            );
            self.change_catalogue(cx, if needs_confirmation { number } else { 0 }, command);
        }
        self.share_catalogue(cx, 0);
    }
}
