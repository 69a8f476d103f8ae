//! Recognizes a secret that is only a reference which nothing has resolved. Anyone who reads the deployment's files knows its text.
//!
//! Each shape covers the whole value, because a random key can contain `$(` or start with `#`.

use super::expansion::is_name;

/// The first and last characters of the references of shells, templates and secret stores.
const ENCLOSED: [(&str, &str); 12] = [
    ("${", "}"),
    ("$(", ")"),
    ("`", "`"),
    ("{{", "}}"),
    ("#{", "}"),
    ("#{", "}#"),
    ("((", "))"),
    ("<%", "%>"),
    ("@Microsoft.", ")"),
    ("@microsoft.", ")"),
    ("{env.", "}"),
    ("ENC[", "]"),
];
const PREFIXES: [&str; 7] =
    ["$env:", "arn:aws", "vault:", "secretref:", "file:/", "/run/secrets/", "/var/run/secrets/"];

/// Refuses such a secret. The error continues a sentence about its setting.
pub(super) fn refuse(secret: &str) -> Result<(), String> {
    if is_reference(secret.strip_prefix("base64:").unwrap_or(secret)) {
        return Err("looks like a comment or an unresolved reference, whose text would become the secret; pass the \
                    secret itself, because wrs expands only ${NAME}, and only in the configuration file"
            .to_owned());
    }
    Ok(())
}

/// Like [`refuse`], for the `[user:]password` of a URL.
pub(super) fn refuse_password(credentials: &str) -> Result<(), String> {
    let password = credentials.split_once(':').map_or(credentials, |(_, password)| password);
    refuse(credentials).and(refuse(password)).map_err(|why| {
        format!("has a password that {why}; if it is the password, percent-encode its symbols, such as %24 for $")
    })
}

fn is_reference(text: &str) -> bool {
    let inside = |open, close| text.strip_prefix(open).and_then(|rest: &str| rest.strip_suffix(close));
    let consists_of = |text: &str, others: &str| text.chars().all(|c| c.is_ascii_alphabetic() || others.contains(c));
    ENCLOSED.into_iter().any(|(open, close)| inside(open, close).is_some())
        || PREFIXES.into_iter().any(|prefix| text.starts_with(prefix))
        || inside("$", "").or(inside("%", "%")).is_some_and(is_variable)
        || inside("<", ">").is_some_and(|words| consists_of(words, "0123456789 _-:/#."))
        || text.split_once("://").is_some_and(|(scheme, _)| !scheme.is_empty() && consists_of(scheme, "+-0123456789"))
        || (text.starts_with("projects/") && text.contains("/secrets/"))
        || inside("@/", "").is_some_and(|path| consists_of(path, "0123456789/._-"))
        || text.split("${").skip(1).filter_map(|rest| rest.split_once('}')).any(|(name, _)| is_capital_name(name))
        || inside("#", "").is_some_and(|comment| comment.contains(' ') || is_capital_name(comment))
        || text.contains(" # ")
        || text.starts_with("// ")
}

fn is_capital_name(text: &str) -> bool {
    text.len() >= 3 && text.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_')
}

/// Random letters and digits can also be a valid name, but they mix digits with lower case and have no underscore.
fn is_variable(text: &str) -> bool {
    let has = |class: fn(&u8) -> bool| text.as_bytes().iter().any(class);
    is_name(text) && (text.contains('_') || !has(u8::is_ascii_digit) || !has(u8::is_ascii_lowercase))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_and_comments_are_refused() {
        for text in [
            "$JWT_SECRET",
            "$secret",
            "%SECRET2%",
            "$env:SECRET",
            "${SECRET:?set it in .env}",
            "${{ secrets.JWT }}",
            "base64:${KEY}",
            "$(cat /run/secrets/jwt)",
            "`openssl rand -hex 32`",
            "{{resolve:secretsmanager:relay}}",
            "<your secret here>",
            "@Microsoft.KeyVault(VaultName=shop;SecretName=jwt)",
            "op://production/relay/jwt",
            "ref+vault://relay#/jwt",
            "arn:aws:secretsmanager:eu-west-1:1:secret:jwt",
            "projects/shop/secrets/jwt/versions/1",
            "k8s://relay/jwt",
            "@/etc/wrs/token",
            "prod-${TOKEN}",
            "\\${TOKEN}",
            "{env.TOKEN}",
            "k7Qz9w # production",
            "#TODO",
            "# generate one with openssl",
        ] {
            assert!(refuse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_password_that_looks_like_a_variable_can_be_encoded() {
        assert!(refuse_password(":$uper_Secret1").unwrap_err().contains("%24"));
        assert_eq!(refuse_password(":%24uper_Secret1"), Ok(()));
    }

    #[test]
    fn a_random_key_may_contain_their_characters() {
        for text in
            ["k7$(Qz)9w", "$(k7Qz9w", "#k7Qz9w", "$k7Qz9w", "k7${Qz}", "//k7Qz+9w==", "<k7&Qz>", "k7!://Qz", "a b c"]
        {
            assert_eq!(refuse(text), Ok(()), "{text}");
        }
    }
}
