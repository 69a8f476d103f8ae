//! Channel names in requests.

use super::Problem;
use crate::model::name::BadName;

impl From<BadName> for Problem {
    fn from(error: BadName) -> Self {
        Problem::bad_request(error.to_string()).coded("bad-name")
    }
}
