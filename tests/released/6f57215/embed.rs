//! What `6f57215` made public. The rest of its program is that of `09994aa`, and so is its example host.

pub fn main() {
    use wrs_core::{
        host::{UrlAnswer, UrlResponse},
        shared::Check,
        time::Time,
    };

    // The new name and the old one are the same type.
    let response = UrlResponse { status: 500, retry_after: None, body: UrlResponse::DEAD.to_vec() };
    let answer: UrlAnswer = response.clone();
    assert_eq!(answer, response);

    let _check: Check = Check::new(7, Time::from_millis(0)).with_message_size(1 << 20);
}
