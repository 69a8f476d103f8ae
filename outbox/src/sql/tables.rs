//! The names of the two tables, and the SQL that creates and checks them.

use super::literal;

/// PostgreSQL cuts a name after 63 bytes, and that of the lease table is 6 longer.
const NAME_BYTES_MAX: usize = 57;

/// The quoted names of both tables.
#[derive(Clone, Debug)]
pub struct Tables {
    pub(super) rows: String,
    pub(super) lease: String,
}

impl Tables {
    /// Reads `NAME` or `SCHEMA.NAME`. `schema` applies to the first.
    ///
    /// # Errors
    /// Why it is invalid.
    pub fn parse(text: &str, schema: Option<&str>) -> Result<Self, String> {
        fn unquoted(part: &str) -> &str {
            part.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(part)
        }
        let is_valid = |part: &&str| {
            (1..=NAME_BYTES_MAX).contains(&part.len()) && !part.contains(char::is_control) && !part.contains("$wrs$")
        };
        let parts: Vec<&str> =
            schema.filter(|_| !text.contains('.')).into_iter().chain(text.split('.').map(unquoted)).collect();
        if parts.len() > 2 || !parts.iter().all(is_valid) {
            return Err(format!("WRS_OUTBOX_TABLE must be NAME or SCHEMA.NAME, each of 1 to {NAME_BYTES_MAX} bytes"));
        }
        let name = parts.iter().map(|part| part.replace('"', "\"\"")).collect::<Vec<_>>().join("\".\"");
        Ok(Tables { rows: format!("\"{name}\""), lease: format!("\"{name}_lease\"") })
    }

    /// The quoted name of the outbox.
    pub fn name(&self) -> &str {
        &self.rows
    }

    /// The SQL that creates both.
    pub fn schema(&self) -> String {
        let names = [self.rows.clone(), self.lease.clone(), literal(&self.rows), literal(&self.lease)];
        fill(
            include_str!("schema.sql"),
            &Vec::from_iter(["{table}", "{lease}", "{table name}", "{lease name}"].into_iter().zip(names)),
        )
    }

    pub(super) fn differences(&self) -> String {
        fill(include_str!("differences.sql"), &[("{table}", literal(&self.rows)), ("{lease}", literal(&self.lease))])
    }
}

/// Replaces each placeholder, but none that a value contains.
fn fill(template: &str, values: &[(&str, String)]) -> String {
    let Some(((placeholder, value), others)) = values.split_first() else { return template.to_owned() };
    Vec::from_iter(template.split(placeholder).map(|part| fill(part, others))).join(value)
}
