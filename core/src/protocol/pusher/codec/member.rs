//! Parses the user of a presence subscription.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::model::presence::Member;

/// The maximum length of a user id, in bytes.
const USER_BYTES_MAX: usize = 128;

impl Member {
    /// Parses the `channel_data` of a subscription. Returns `None` if it has no valid user id.
    pub(crate) fn read(channel_data: &str) -> Option<Member> {
        #[derive(Deserialize)]
        struct Data<'a> {
            #[serde(borrow)]
            user_id: &'a RawValue,
            #[serde(borrow)]
            user_info: Option<&'a RawValue>,
        }
        let Data { user_id, user_info } = serde_json::from_str(channel_data).ok()?;
        let user = read_id(user_id)?;
        Some(Member { user, info: user_info.map(|info| info.get().to_owned()) })
    }
}

/// Returns the `user_info` of a sign-in's `user_data`, as JSON.
pub(crate) fn read_user_info(user_data: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Data<'a> {
        #[serde(borrow)]
        user_info: Option<&'a RawValue>,
    }
    serde_json::from_str::<Data>(user_data).ok()?.user_info.map(|info| info.get().to_owned())
}

/// Parses a user id, which is a JSON string or number.
pub(super) fn read_id(id: &RawValue) -> Option<String> {
    let text = id.get();
    let id = match text.as_bytes().first()? {
        // Parsing a number would round it, and merge different users.
        b'-' | b'0'..=b'9' => text.to_owned(),
        _ => serde_json::from_str(text).ok()?,
    };
    (1..=USER_BYTES_MAX).contains(&id.len()).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_string_and_numeric_user_ids() {
        let read = |text| Member::read(text).map(|member| (member.user, member.info));
        let info = Some(r#"{"name":"Mr. Channels"}"#.to_owned());
        assert_eq!(read(r#"{"user_id":10,"user_info":{"name":"Mr. Channels"}}"#), Some(("10".to_owned(), info)));
        assert_eq!(read(r#"{"user_id":"a\"b"}"#), Some(("a\"b".to_owned(), None)));
        assert_eq!(read(r#"{"user_id": 18446744073709551617 }"#), Some(("18446744073709551617".to_owned(), None)));
        let long = format!(r#"{{"user_id":"{}"}}"#, "a".repeat(USER_BYTES_MAX + 1));
        for bad in ["", "{}", r#"{"user_id":""}"#, r#"{"user_id":null}"#, r#"{"user_id":{}}"#, &long] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
