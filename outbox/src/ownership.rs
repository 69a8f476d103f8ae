//! Which servers may forward a table.
//!
//! The owner is a part of the lease's column `holder`, so that the table needs no migration. Release 0.12 writes a name without a slash
//! there, which erases the owner.

/// What a server is to an outbox.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Standing {
    /// It records no ownership, and forwards only a table without an owner.
    Guest,
    /// It is a node of the installation with this id, which takes a table without an owner.
    Member(String),
    /// It is a node of a restored installation, which forwards only a table that was handed to it.
    Restored(String),
}

impl Standing {
    /// Reads a node's description of itself: nothing, an id, or an id and `restored`.
    pub fn parse(text: &str) -> Self {
        match text.split_once(' ') {
            Some((id, _)) => Standing::Restored(id.to_owned()),
            None if text.is_empty() => Standing::Guest,
            None => Standing::Member(text.to_owned()),
        }
    }

    /// The owner that it records, which is empty for a guest.
    pub fn id(&self) -> &str {
        match self {
            Standing::Guest => "",
            Standing::Member(id) | Standing::Restored(id) => id,
        }
    }

    /// Returns why it must leave a table with this holder alone, if so.
    pub fn objection(&self, holder: &Holder) -> Option<String> {
        let why = match (self, holder.owner()) {
            (_, owner) if owner == self.id() => return None,
            (Standing::Member(_), "") => return None,
            (Standing::Restored(_), _) => "this data directory was restored, and takes no table by itself".to_owned(),
            (_, owner) => format!("the table belongs to another installation of wrs ({owner})"),
        };
        Some(format!(
            "{why}; if this one should forward the rows from now on, run \"wrs outbox adopt\" with its settings"
        ))
    }
}

/// The lease's column `holder`: `OWNER/PROCESS`, and then `/asked` once that process has been asked to release the lease.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Holder(pub String);

impl Holder {
    pub(crate) fn new(standing: &Standing, process: &str) -> Self {
        Holder(format!("{}/{process}", standing.id()))
    }

    /// The id of the installation that owns the table. It is empty if none does.
    pub fn owner(&self) -> &str {
        self.0.split_once('/').map_or("", |(owner, _)| owner)
    }

    /// The name of the process. It is empty for one of release 0.12.
    pub fn process(&self) -> &str {
        self.0.split('/').nth(1).unwrap_or_default()
    }

    pub(crate) fn is_asked(&self) -> bool {
        self.0.ends_with("/asked")
    }

    /// Gives the table to `standing`. The process can no longer renew the lease, but keeps it until it has released it, or it expires.
    pub fn asked_by(&self, standing: &Standing) -> Self {
        Holder(format!("{}/{}/asked", standing.id(), self.process()))
    }
}
