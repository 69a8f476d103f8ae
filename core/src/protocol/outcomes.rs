//! Turns the broker's errors and warnings about channel settings into the texts of HTTP responses, for all adapters that report them.

use ::http::StatusCode;

use super::io::Io;
use crate::api::problem::Problem;
use crate::base::error_code::ErrorCode;
use crate::base::id::ConnId;
use crate::broker::bus::outcomes::{SourceLack, Unsupported, Warning};

pub(super) const CATALOGUE_FULL: &str =
    "Too many channels (WRS_MAX_CHANNELS). Delete unused ones. Webhooks keep some from expiring.";

impl From<Unsupported> for Problem {
    fn from(unsupported: Unsupported) -> Self {
        let detail = match unsupported {
            Unsupported::OwnSettings => return Problem::shared_channel(),
            Unsupported::LocalName => {
                let detail = "This relay has a channel with that name which is not shared. Delete it first.";
                return Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::SettingsDiffer);
            }
            Unsupported::MixedSources { in_engine, local } => format!(
                "The namespace \"{in_engine}\" is shared and \"{local}\" is not, so one feed cannot collect both. Create a feed for each."
            ),
            Unsupported::FeedPattern => {
                "A feed with shared sources must be a pub-sub history. Work queues need a cluster, because the engine can lose tasks.".into()
            }
            Unsupported::FeedTimeout => "A feed with shared sources cannot have a \"timeout\". Remove the field.".into(),
        };
        Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::SharedChannel)
    }
}

fn sentence(warning: Warning) -> String {
    let text = match warning {
        Warning::Source(namespace, lack) => {
            let lack = match lack {
                SourceLack::PubSub => "is not pub-sub, so the feed gets nothing",
                SourceLack::History => "has no history, so the feed gets no messages",
                SourceLack::Presence => "has no presence, so the feed gets no joins or leaves",
            };
            return format!("The namespace \"{namespace}\" {lack} from its channels.");
        }
        Warning::NotDurable => {
            "The feed's sources are shared, so it is stored in the engine (WRS_ENGINE), and is only as safe as that. \
             \"durable\" only selects the defaults of \"history\"."
        }
        Warning::ExpiresBeforeTtl => {
            "This channel's \"timeout\" is shorter than the \"ttl\", so it expires with its messages when it is unused. Raise its \
             \"timeout\" too."
        }
        Warning::WebhookExpires => {
            "This channel expires when it is unused, and its webhooks are deleted with it. Set its \"timeout\" to -1, or put \
             the webhook on a feed."
        }
    };
    text.to_owned()
}

/// Adds warnings to the next response on a connection, unless that is gone.
pub(super) fn add_warnings(io: &mut Io, conn: ConnId, warnings: Vec<Warning>) {
    if io.transport.contains(conn) {
        for warning in warnings {
            io.transport.response_options().add_warning(conn, sentence(warning));
        }
    }
}
