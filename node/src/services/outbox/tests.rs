//! Tests of the URL. `tests/interop/test_outbox*.py` run the forwarder against PostgreSQL.

use tokio_postgres::config::{ChannelBinding, SslMode};

use super::url::{self, Checks};

#[test]
fn the_urls_of_providers_work_as_they_are() {
    let tls = |url| url::parse(url).map(|url| (url.config.get_ssl_mode(), url.checks, url.roots)).unwrap();
    let rds =
        "postgresql://app:a?b#c:d@x.eu-west-1.rds.amazonaws.com:5432/shop?sslmode=verify-full&sslrootcert=%2Fca.pem";
    assert_eq!(tls(rds), (SslMode::Require, Checks::Name, Some("/ca.pem".to_owned())));
    assert_eq!(url::parse(rds).unwrap().config.get_password(), Some(&b"a?b#c:d"[..]));
    let supabase =
        "postgres://postgres.abc:pw@aws-0.pooler.supabase.com:6543/postgres?pgbouncer=true&supa=base-pooler.x";
    assert_eq!(tls(supabase), (SslMode::Prefer, Checks::Nothing, None));
    let neon = "postgresql://u:pw@ep-1.neon.tech/db?sslmode=require&channel_binding=require&options=endpoint%3Dep-1";
    assert_eq!(tls(neon), (SslMode::Require, Checks::Nothing, None));
    let config = url::parse(neon).unwrap().config;
    assert_eq!((config.get_channel_binding(), config.get_options()), (ChannelBinding::Require, Some("endpoint=ep-1")));
    assert_eq!(tls("postgres://h/db?sslmode=require&sslrootcert=ca.pem").1, Checks::Authority);
    assert_eq!(tls("postgres://h/db?sslrootcert=system"), (SslMode::Require, Checks::Name, None));
    assert_eq!(tls("postgres://h/db?sslmode=verify-ca").1, Checks::Name);
    assert_eq!(tls("postgresql+asyncpg://h/db?ssl=require"), (SslMode::Require, Checks::Nothing, None));
    assert_eq!(tls("postgres://h/db?sslmode=no-verify&pool_max_conns=3"), (SslMode::Require, Checks::Nothing, None));
    assert_eq!(tls("postgres://h/db?sslaccept=strict&sslmode=prefer"), (SslMode::Require, Checks::Name, None));
    assert_eq!(tls("jdbc:postgresql://h/db?ssl=true"), (SslMode::Require, Checks::Name, None));
}

#[test]
fn an_invalid_url_is_refused_without_its_password() {
    for url in [
        "mysql://u:hunter2@h/db",
        "postgres://u:x@hunter2@h/db",
        "postgres://u:hunter2/db",
        "postgres://u:hunter2@h/db?sslmode=yes",
        "postgres://u:hunter2@h/db?sslmod=require",
        "postgres://u:hunter2@/db",
        "postgres://u:hunter2@h/db?sslrootcert=system&sslmode=disable",
        "postgres://u:hunter2@h/db?sslcert=ca.pem",
        "postgres://u:hunter2@h/db?sslrootcert=",
        "jdbc:postgresql://h/db?user=u@server&password=hunter2",
        "postgres://u@h/db?sslpassword=hunter2",
        "postgres://u:hunter2@h/db?gssencmode=require",
        "postgres://u:hunter2@h/db?require_auth=scram-sha-256",
        "postgres://u:hunter2@h/db?sslcrl=revoked.pem",
        "postgres://u:hunter2@h/db?ssl_min_protocol_version=TLSv1.3",
    ] {
        assert!(!url::parse(url).unwrap_err().contains("hunter2"), "{url}");
    }
}

#[test]
fn each_host_keeps_all_other_settings() {
    let config = |hosts: &str| {
        let query = "sslmode=require&sslnegotiation=direct&channel_binding=require&target_session_attrs=read-write&connect_timeout=2\
                     &options=-cx&tcp_user_timeout=3&keepalives=0&keepalives_idle=4&keepalives_interval=5&keepalives_retries=6";
        url::parse(&format!("postgres://u:pw@{hosts}/db?{query}")).unwrap().config
    };
    assert_eq!(url::one_per_host(&config("a:1,b:2")), [config("a:1"), config("b:2")]);
}
