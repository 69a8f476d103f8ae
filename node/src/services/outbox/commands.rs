//! What `wrs outbox` and `wrs check` do with the table. Both read the installation's id from the data directory, where a node may be running.

use std::path::Path;

use wrs_client::OutboxCommand;
use wrs_core::config::{Config, Options};
use wrs_core::unstable::backup::Contents;
use wrs_core::unstable::settings::config_file;
use wrs_outbox::Standing;
use wrs_outbox::sql::Tables;

use super::{database, read_settings, runtime};
use crate::services::disk::read_files;

/// A running node can replace a file between the listing and the read.
const READ_ATTEMPTS: usize = 3;

/// What `wrs check` has found.
pub(crate) enum Finding {
    /// With the table's quoted name.
    Usable(String),
    /// With a warning. The server may be a relay beside the owner, or a new node that has yet to join it.
    Foreign(String),
}

/// Returns `None` for a data directory that has no id yet.
fn standing(config: &Config, options: &Options) -> Result<Option<Standing>, String> {
    let Some(path) = config.data_dir.as_deref().filter(|_| options.may_own_outbox(config)) else {
        return Ok(Some(Standing::Guest));
    };
    let read = |path: &Path| Contents::of_directory(read_files(path)?);
    let contents = (1..READ_ATTEMPTS).fold(read(path), |result, _| result.or_else(|_| read(path)));
    let contents = contents.map_err(|why| format!("cannot read the installation's id in {}: {why}", path.display()))?;
    Ok(contents.installation().map(|installation| Standing::parse(&installation.to_string())))
}

/// Tries the connection, the tables and the grants, compares the owner, and changes nothing.
pub(crate) fn check(config: &Config, options: &Options) -> Result<Option<Finding>, String> {
    let Some((server, tables)) = read_settings(options)? else { return Ok(None) };
    let watch = async { database::open(&server, &tables, 0).await?.watch().await };
    let holder = runtime().map_err(|error| error.to_string())?.block_on(watch)?.holder;
    let standing = standing(config, options).ok().flatten();
    match (standing.as_ref().unwrap_or(&Standing::Guest).objection(&holder), standing) {
        (None, _) => Ok(Some(Finding::Usable(tables.name().to_owned()))),
        (Some(why), Some(Standing::Member(_) | Standing::Restored(_))) => Err(why),
        (Some(why), Some(Standing::Guest)) => {
            Ok(Some(Finding::Foreign(format!("this server will not forward: {why}"))))
        }
        (Some(why), None) => {
            Ok(Some(Finding::Foreign(format!("this node will forward only if it is or joins the owner: {why}"))))
        }
    }
}

/// Runs `wrs outbox`, and returns its output. The namespaces must have been loaded for an adoption.
pub(crate) fn run(command: &OutboxCommand, config: &Config, options: &Options) -> Result<String, String> {
    let url = options.outbox().and_then(|url| super::url::parse(&String::from_utf8_lossy(url.expose())).ok());
    let tables = Tables::parse(&command.table, url.and_then(|url| url.schema).as_deref())?;
    if !command.adopts {
        return Ok(tables.schema());
    }
    let (server, _) = read_settings(options)?.ok_or("WRS_OUTBOX is not set; pass the server's file with --config")?;
    // The server's settings were probably not passed, and clearing the owner would let any other server take the table.
    if config.data_dir.is_none() && options.engine().is_none() && config_file(options).is_none() {
        return Err("there is neither a data directory nor an engine; pass the server's --config, even if that file is empty, and its --data-dir if it has that flag".to_owned());
    }
    let standing = standing(config, options)?.ok_or(
        "the data directory has no id yet; start its node with WRS_OUTBOX, and upgrade all nodes of its cluster",
    )?;
    let adopt = async { database::open(&server, &tables, 0).await?.adopt(&standing).await };
    let previous = runtime().map_err(|error| error.to_string())?.block_on(adopt)?;
    let now = match (standing.id(), &config.data_dir) {
        ("", _) | (_, None) => "has no owner, because this server is a relay".to_owned(),
        (id, Some(path)) => format!("belongs to the installation {id}, whose data directory is {}", path.display()),
    };
    let before = match previous.owner() {
        owner if owner.is_empty() || owner == standing.id() => String::new(),
        owner => format!(" The installation {owner} stops forwarding it."),
    };
    Ok(format!("The outbox table {} {now}.{before}", tables.name()))
}
