//! The released form of [`conformance_tests!`](crate::conformance_tests), which gives the tests their released names.

/// Defines one test per conformance scenario.
#[deprecated = "use `wrs_node::conformance_tests!`"]
#[doc(hidden)]
#[macro_export]
macro_rules! trials {
    (#[$mark:meta] $serve:path, $available:path) => {
        $crate::trials! { #[$mark] $serve, $available,
            nodes_talk_over_a_link
            what_is_not_read_waits_and_nothing_is_lost
            an_end_and_a_close_are_told_apart
            nodes_with_one_certificate_talk_by_tls
            a_node_with_another_certificate_is_refused
            a_plain_link_is_refused_where_links_have_tls
            a_new_certificate_counts_for_new_links_and_old_ones_stay
            a_service_is_asked_by_http_and_by_https
            a_dial_that_fails_says_why
            names_are_looked_up
            the_cluster_port_is_beyond_loopback_only_with_a_secret
            links_are_accepted_when_clients_are_not
            records_are_told_in_order_and_found_again
            what_cannot_be_kept_is_told_once_and_tried_again
            a_node_says_what_it_uses
            a_node_that_fails_says_why_when_all_shards_have_stopped
        }
    };
    (#[$mark:meta] $serve:path, $available:path, $($name:ident)*) => {
        $(#[test]
        #[$mark]
        fn $name() {
            if let ::core::result::Result::Err(error) = $available() {
                #[allow(unused_imports)]
                use $crate::trial::DescribeWithDebug as _;
                panic!("the server cannot run on this machine: {}", $crate::trial::Unavailable::new(error).describe());
            }
            $crate::trial::$name($serve);
        })*
    };
    ($serve:path, $($rest:tt)*) => {
        $crate::trials! { #[cfg(test)] $serve, $($rest)* }
    };
}

/// The error of `available`. `81942de` accepted any error with `Display`, and `c2d0500` any with `Debug` and `PartialEq`.
pub struct Unavailable<E>(E);

impl<E> Unavailable<E> {
    /// Wraps the error.
    pub fn new(error: E) -> Self {
        Unavailable(error)
    }
}

impl<E: std::fmt::Display> Unavailable<E> {
    /// Formats the error. Method resolution falls back to [`DescribeWithDebug`] if it does not implement `Display`.
    pub fn describe(&self) -> String {
        self.0.to_string()
    }
}

/// The fallback for an error without `Display`.
pub trait DescribeWithDebug {
    /// Formats the error.
    fn describe(&self) -> String;
}

impl<E: std::fmt::Debug> DescribeWithDebug for Unavailable<E> {
    fn describe(&self) -> String {
        format!("{:?}", self.0)
    }
}
