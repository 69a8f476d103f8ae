//! Loads the files of users and namespaces into a host's options, and signs tokens with them.

use std::path::Path;
use std::time::Duration;

use super::{Config, Options};
use crate::users::Reload;

/// Checks the settings for users and namespaces, and loads the files that they name into `options`. Returns warnings for
/// the log. Call it before [`Shard::with_options`](crate::shard::Shard::with_options).
///
/// `read` returns a file's content. It may stop one byte after the limit that it is given.
///
/// # Errors
/// Why the node must not start, in one line.
pub fn prepare(
    options: &mut Options,
    config: &Config,
    read: impl Fn(&Path, usize) -> Result<Vec<u8>, String>,
) -> Result<Vec<String>, String> {
    *options.config = options.to_internal(config);
    let explain = |message: String| options.sources.explain(&message);
    crate::users::prepare(&mut options.config, read)
        .map(|warnings| warnings.into_iter().map(explain).collect())
        .map_err(explain)
}

/// Returns an HS256 token that a node with these options accepts. `now` is the time since 1970, and `claims` is a JSON object
/// whose fields are added to the token's own or replace them.
///
/// # Errors
/// There is no secret, `claims` is not an object, or the node would refuse the token.
pub fn sign(options: &Options, user: &str, now: Duration, ttl: Duration, claims: &str) -> Result<String, String> {
    crate::users::sign(&options.config, user, now, ttl, claims)
}

impl Reload {
    /// Parses the file of `WRS_NAMESPACES`. `loaded` is its content, or why it could not be read.
    pub fn namespaces(loaded: Result<&[u8], String>, config: &Config) -> Self {
        Reload::parse_namespaces(loaded, &config.to_internal())
    }
}
