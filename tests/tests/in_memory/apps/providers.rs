//! The tokens, keys and secrets that identity providers and other backends use.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use rcgen::{CertificateParams, KeyPair, PublicKeyData};
use ring::hmac;
use serde_json::{Value, json};
use wrs_core::access;
use wrs_core::config::{Config, HostFacts, Options};

use super::app::{App, SECRET};
use super::auth::{assert_has, attempt};

fn start(settings: &[&str]) -> App {
    let allow = json!([
        {"channels": "room:1", "may": "receive"},
        {"channels": "room:1", "may": "send", "if": {"scope": "chat:write"}},
        {"channels": "room:1", "may": "send", "if": {"scp": "chat.write"}},
        {"channels": "room:1", "may": "send", "if": {"team": "red"}},
    ]);
    App::start(&json!({"room": {"pattern": "pub-sub", "history": true, "allow": allow}}), settings)
}

fn read(app: &mut App, token: &str) -> String {
    attempt(app, "GET", "/channels/room:1/messages", token)
}

fn parse(settings: &[&str]) -> Result<(Config, Options), String> {
    let guarded = ["WRS_AUTH=1", "WRS_AUTH_TOKEN=t", "WRS_AUTH_RESOURCES=manage"];
    let pairs = guarded.iter().chain(settings).map(|setting| setting.split_once('=').unwrap());
    let variables = pairs.map(|(name, value)| (name.into(), value.into()));
    let (parsed, options) =
        Options::parse_os([], variables, &HostFacts::default()).map_err(|error| error.to_string())?;
    Ok((parsed.config, options))
}

/// The error or the warnings at start-up, if every file has this content.
fn prepare(setting: &str, file: &str) -> Result<String, String> {
    let (config, mut options) = parse(&[&format!("WRS_JWT_SECRET={SECRET}"), setting])?;
    access::prepare(&mut options, &config, |_: &Path, _| Ok(file.into())).map(|warnings| warnings.concat())
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}

#[test]
fn the_audience_can_be_a_list_or_another_claim() {
    let keycloak = json!({"aud": "account", "azp": "web"});
    for (setting, accepted, refused) in [
        (r#"["web","app"]"#, json!([{"aud": "web"}, {"aud": ["x", "app"]}]), json!([keycloak, {"aud": "web,app"}, {}])),
        (r#"{"azp":"web"}"#, json!([keycloak, {"azp": "web"}]), json!([{"aud": "web", "azp": "other"}, {"azp": null}])),
        (
            r#"{"client_id":["a","b"],"aud":"c"}"#,
            json!([{"client_id": "b"}, {"aud": "c"}]),
            json!([{"client_id": "c"}, {"aud": "a"}]),
        ),
        (r#"{"/app/id":"web"}"#, json!([{"app": {"id": "web"}}]), json!([{"app": "web"}])),
        // Whatever was one audience stays one.
        ("web,app", json!([{"aud": "web,app"}]), json!([{"aud": "web"}])),
        ("azp=web app", json!([{"aud": "azp=web app"}]), json!([keycloak, {"aud": "app"}])),
        ("{1b4e28ba-2fa1}", json!([{"aud": "{1b4e28ba-2fa1}"}]), json!([{"aud": "1b4e28ba-2fa1"}])),
        ("[]", json!([{"aud": "[]"}]), json!([{}, {"aud": []}])),
    ] {
        let setting = format!("WRS_JWT_AUDIENCE={setting}");
        let mut app = start(&[&setting]);
        for claims in accepted.as_array().unwrap() {
            let token = app.jwt("ada", claims);
            assert_eq!(read(&mut app, &token), "ok", "{setting}: {claims}");
        }
        for claims in refused.as_array().unwrap() {
            let token = app.jwt("ada", claims);
            assert_has(&read(&mut app, &token), &["401 token-invalid", "WRS_JWT_AUDIENCE"]);
        }
        let (_, options) = parse(&[&format!("WRS_JWT_SECRET={SECRET}"), &setting]).unwrap();
        let [now, ttl] = [app.node.seconds(), 60].map(std::time::Duration::from_secs);
        assert_eq!(read(&mut app, &access::sign(&options, "ada", now, ttl, "{}").unwrap()), "ok", "{setting}");
    }
}

#[test]
fn a_rule_matches_one_word_of_a_scope_but_not_of_other_claims() {
    let mut app = start(&[]);
    for (claims, expected) in [
        (json!({"scope": "openid chat:write email"}), "ok"),
        (json!({"scope": ["chat:write"]}), "ok"),
        (json!({"scp": "chat.read chat.write"}), "ok"),
        (json!({"scope": "openid chat:writer"}), "403"),
        (json!({"scope": "openid,chat:write"}), "403"),
        (json!({"team": "not red"}), "403"),
    ] {
        let token = app.jwt("ada", &claims);
        assert!(attempt(&mut app, "POST", "/channels/room:1/messages", &token).starts_with(expected), "{claims}");
    }
}

#[test]
fn a_secret_is_decoded_only_with_its_prefix_and_its_text_stays_valid() {
    let sign = |app: &App, name: &str, algorithm, key: &[u8]| {
        let claims = json!({"sub": "ada", "iat": app.node.seconds(), "exp": app.node.seconds() + 60});
        let signed =
            [json!({"alg": name}), claims].map(|part: Value| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(hmac::sign(&hmac::Key::new(algorithm, key), signed.as_bytes())))
    };
    let key = [0xFB; 32];
    for (text, decodes) in [
        (format!("base64:{}", STANDARD.encode(key)), true),
        (format!("base64:{}", URL_SAFE_NO_PAD.encode(key)), true),
        (STANDARD.encode(key), false),
    ] {
        let mut app = start(&[&format!("WRS_JWT_SECRET_OLD={text}")]);
        for (name, algorithm) in
            [("HS256", hmac::HMAC_SHA256), ("HS384", hmac::HMAC_SHA384), ("HS512", hmac::HMAC_SHA512)]
        {
            let tokens = [text.as_bytes(), &key].map(|key| sign(&app, name, algorithm, key));
            assert_eq!(tokens.map(|token| read(&mut app, &token) == "ok"), [true, decodes], "{name} {text}");
        }
    }
}

#[test]
fn mistakes_with_keys_and_audiences_are_named_at_the_start() {
    let key = KeyPair::generate().unwrap();
    let public = pem("PUBLIC KEY", &key.subject_public_key_info());
    let certificate = pem("CERTIFICATE", CertificateParams::default().self_signed(&key).unwrap().der());
    let keys = "WRS_JWT_KEYS=key.pem";
    assert_eq!(prepare(keys, &format!("The current keys:\n{public}{certificate}")), Ok(String::new()));
    let x25519 = [&[0x30, 0x2A, 0x30, 5, 6, 3, 0x2B, 0x65, 0x6E, 3, 0x21, 0][..], &[9; 32]].concat();
    for (file, expected) in [
        (pem("PRIVATE KEY", &key.serialize_der()), "contains a private key; extract the public key"),
        (public[..public.len() - 30].to_owned(), "is truncated"),
        (pem("PUBLIC KEY", &key.subject_public_key_info()[..60]), "is damaged"),
        (format!("{public}{}", pem("PUBLIC KEY", &x25519)), "PEM key 2 has an unsupported type"),
        (pem("CERTIFICATE REQUEST", &[0x30, 0]), "contains a CERTIFICATE REQUEST"),
        (public.repeat(9), "more than 8"),
        ("ssh-ed25519 AAAA".to_owned(), "neither PEM nor a JWK set"),
    ] {
        assert_has(&prepare(keys, &file).unwrap_err(), &["WRS_JWT_KEYS=\"key.pem\"", expected]);
    }
    for (setting, expected) in [
        (format!("WRS_JWT_SECRET={public}"), "WRS_JWT_SECRET is a PEM key"),
        (format!("WRS_JWT_SECRET_OLD={public}"), "WRS_JWT_SECRET_OLD is a PEM key"),
        (format!("WRS_JWT_SECRET=base64:{}", STANDARD.encode([1; 31])), "not the Base64 of at least 32 bytes"),
        ("WRS_JWT_AUDIENCE={azp:web}".to_owned(), "its whole text is one audience"),
    ] {
        assert_has(&prepare(&setting, "").unwrap(), &[expected]);
    }
    let long = format!("WRS_JWT_SECRET={}", pem("PRIVATE KEY", &[0; 1_200]));
    assert_has(&prepare(&long, "").unwrap_err(), &["is a PEM key", "WRS_JWT_KEYS"]);
    assert_eq!(prepare("WRS_JWT_AUDIENCE={1b4e28ba-2fa1}", ""), Ok(String::new()));
}
