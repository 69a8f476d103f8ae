//! A configuration in the making: what the variables said, before defaults that depend on others and the checks that
//! take more than one variable.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::invalid::InvalidSettings;
use super::values::{MESSAGES_MIN, NEEDS_CLUSTER_SECRET};
use super::{Auth, Config, HostFacts, Origin, Origins, Rules, SHARDS_MAX, Secret, TlsPaths, clients_max_by_open_files};

/// Variables whose meaning depends on others wait here beside the rest.
#[derive(Debug)]
pub(super) struct Draft {
    pub config: Config,
    pub api_port: Option<u16>,
    pub auth: Option<bool>,
    pub auth_token: Option<Secret>,
    pub auth_rules: Option<Rules>,
    pub ssl: Option<bool>,
    pub ssl_cert: Option<PathBuf>,
    pub ssl_key: Option<PathBuf>,
    pub public_ssl: Option<bool>,
    pub node_cert: Option<PathBuf>,
    pub node_key: Option<PathBuf>,
    pub send_buffer: Option<usize>,
    pub unsent: Option<usize>,
    pub clients_max: Option<u64>,
    pub shards: Option<u16>,
    /// `WRS_CLUSTER_SECRET` with what stands around its value.
    pub cluster_secret_written: Option<Secret>,
}

impl Draft {
    /// Nothing said yet.
    pub(super) fn new() -> Self {
        Draft {
            config: Config::default(),
            api_port: None,
            auth: None,
            auth_token: None,
            auth_rules: None,
            ssl: None,
            ssl_cert: None,
            ssl_key: None,
            public_ssl: None,
            node_cert: None,
            node_key: None,
            send_buffer: None,
            unsent: None,
            clients_max: None,
            shards: None,
            cluster_secret_written: None,
        }
    }

    /// Fills in the defaults that depend on something and checks what takes more than one variable. Warnings are
    /// added to `warnings`. Also returns the conflicts, apart from those that follow from an `invalid` setting.
    pub(super) fn finish(
        mut self,
        host: &HostFacts,
        invalid: &mut InvalidSettings,
        warnings: &mut Vec<String>,
    ) -> (Config, Vec<String>) {
        let mut conflicts = Vec::new();
        // Without the setting that each of these asks for, further checks would fail.
        for (result, missing) in [(self.take_auth(warnings), "WRS_AUTH_TOKEN"), (self.take_tls(warnings), "WRS_SSL")] {
            if let Err(why) = result {
                conflicts.extend((!invalid.cause(&why)).then_some(why));
                invalid.add(missing);
            }
        }
        let mut more = Vec::from_iter(self.take_node_tls().err());
        self.take_scheme();
        self.list_own_origin();
        self.take_machine(host, warnings);
        self.take_limits(warnings, &mut more);
        check_cluster(&self.config, warnings, &mut more);
        self.know_secret_as_written();
        let config = self.config;
        if config.has_cluster_port() && config.api_port == config.node_port && config.api_port != 0 {
            more.push(format!("WRS_API_PORT and WRS_NODE_PORT must differ, but both are {}", config.api_port));
        }
        check_listeners(&config, &mut more);
        more.extend(check_jsonp(&config).err());
        conflicts.extend(more.into_iter().filter(|why| !invalid.cause(why)));
        if config.is_open() {
            warnings.push(format!(
                "listening on {} with WRS_AUTH=false: anyone who can reach this machine can create, list and delete channels",
                config.bind
            ));
        }
        (config, conflicts)
    }

    fn take_auth(&mut self, warnings: &mut Vec<String>) -> Result<(), String> {
        self.config.api_token = self.auth_token.clone();
        self.config.is_auth_declined = self.auth == Some(false);
        if self.config.is_auth_declined {
            let idle =
                [("WRS_AUTH_TOKEN", self.auth_token.is_some()), ("WRS_AUTH_RESOURCES", self.auth_rules.is_some())];
            let idle = idle.into_iter().filter(|(_, is_set)| *is_set);
            warnings.extend(idle.map(|(name, _)| format!("{name} protects nothing because WRS_AUTH is false")));
            return Ok(());
        }
        let token = match self.auth_token.take() {
            Some(token) => token,
            None if self.auth.is_some() => return Err("WRS_AUTH=true requires WRS_AUTH_TOKEN".into()),
            None if self.auth_rules.is_some() => return Err("WRS_AUTH_RESOURCES requires WRS_AUTH_TOKEN".into()),
            None => return Ok(()),
        };
        if !token.expose().iter().all(|&b| is_tchar(b)) {
            warnings.push(
                "WRS_AUTH_TOKEN contains characters that are not allowed in a WebSocket subprotocol, so browsers \
                 cannot send it as wrs.auth.<token>"
                    .to_owned(),
            );
        }
        self.config.auth = Some(Auth { token, rules: self.auth_rules.take().unwrap_or_default() });
        Ok(())
    }

    fn take_tls(&mut self, warnings: &mut Vec<String>) -> Result<(), String> {
        self.config.tls = match (self.ssl, self.ssl_cert.take(), self.ssl_key.take()) {
            (None | Some(false), None, None) => None,
            (Some(false), cert, _) => {
                let name = if cert.is_some() { "WRS_SSL_CERT_PATH" } else { "WRS_SSL_KEY_PATH" };
                warnings.push(format!("{name} is ignored because WRS_SSL is false: serving plain HTTP"));
                None
            }
            (_, Some(cert), Some(key)) => Some(TlsPaths { cert, key }),
            (Some(true), _, _) => return Err("WRS_SSL=true requires WRS_SSL_CERT_PATH and WRS_SSL_KEY_PATH".into()),
            (None, _, _) => return Err("WRS_SSL_CERT_PATH and WRS_SSL_KEY_PATH must be set together".into()),
        };
        Ok(())
    }

    fn take_node_tls(&mut self) -> Result<(), String> {
        self.config.node_tls = match (self.node_cert.take(), self.node_key.take()) {
            (Some(cert), Some(key)) => Some(TlsPaths { cert, key }),
            (None, None) => None,
            _ => return Err("WRS_NODE_SSL_CERT_PATH and WRS_NODE_SSL_KEY_PATH must be set together".into()),
        };
        Ok(())
    }

    /// Fills in the defaults that depend on whether the API has TLS.
    fn take_scheme(&mut self) {
        let has_tls = self.config.tls.is_some();
        self.config.public_ssl = self.public_ssl.unwrap_or(has_tls);
        self.config.api_port = self.api_port.unwrap_or(if has_tls { 8443 } else { 8080 });
    }

    /// The node's own pages may use it when others are listed. They are known by `Host`, too, but a proxy may have replaced that.
    fn list_own_origin(&mut self) {
        let config = &mut self.config;
        let port = config.public_api_port.unwrap_or(config.api_port);
        let scheme = if config.public_ssl { "https" } else { "http" };
        let Some(own) = Origin::parse(&format!("{scheme}://{}:{port}", config.domain)) else { return };
        for origins in [&mut config.allowed_origins, &mut config.cors_origins] {
            if let Origins::List(list) = origins
                && !list.is_empty()
                && !list.contains(&own)
            {
                list.push(own.clone());
            }
        }
    }

    fn take_machine(&mut self, host: &HostFacts, warnings: &mut Vec<String>) {
        let cores = u16::try_from(host.parallelism).unwrap_or(SHARDS_MAX);
        self.config.shards = self.shards.unwrap_or(cores.clamp(1, SHARDS_MAX));
        let by_files = clients_max_by_open_files(host.open_files_limit, self.config.shards);
        self.config.clients_max = self.clients_max.unwrap_or(by_files);
        if let Some(limit) = host.open_files_limit.filter(|_| self.config.clients_max > by_files) {
            warnings.push(format!(
                "WRS_MAX_CLIENTS is {}, but the limit of {limit} open files (ulimit -n) allows only {by_files}",
                self.config.clients_max
            ));
        }
    }

    /// Earlier nodes took quotes and line ends around the secret for a part of it. While they are replaced one by one, the text as it
    /// was written counts as the secret before this one, so that old and new nodes have one in common.
    fn know_secret_as_written(&mut self) {
        let written = self.cluster_secret_written.take();
        if self.config.cluster_secret_old.is_none() && written != self.config.cluster_secret {
            self.config.cluster_secret_old = written;
        }
    }

    fn take_limits(&mut self, warnings: &mut Vec<String>, conflicts: &mut Vec<String>) {
        let config = &mut self.config;
        let message = config.message_bytes_max;
        config.send_buffer_bytes_max = self.send_buffer.unwrap_or(message.saturating_mul(4));
        if config.send_buffer_bytes_max < message.saturating_mul(2) {
            conflicts.push(format!(
                "WRS_SEND_BUFFER is {} bytes but must be at least twice WRS_MAX_MESSAGE_SIZE, which is {message}",
                config.send_buffer_bytes_max
            ));
        }
        config.unsent_bytes_max = self.unsent.unwrap_or(config.unsent_bytes_max.max(config.send_buffer_bytes_max));
        if config.unsent_bytes_max < message.saturating_mul(2) {
            conflicts.push(format!(
                "WRS_MAX_UNSENT is {} bytes but must be at least twice WRS_MAX_MESSAGE_SIZE, which is {message}",
                config.unsent_bytes_max
            ));
        }
        let client_memory = config.client_memory();
        if client_memory < message.saturating_mul(MESSAGES_MIN) {
            conflicts.push(format!(
                "WRS_CLIENT_MEMORY is {client_memory} bytes but must be at least {MESSAGES_MIN} times \
                 WRS_MAX_MESSAGE_SIZE, which is {message}"
            ));
        }
        let id_bits = 8 * u32::try_from(config.id_length).unwrap_or(u32::MAX).min(16);
        if 1u128.checked_shl(id_bits).is_some_and(|ids| ids < u128::from(config.channels_max)) {
            warnings.push(format!(
                "WRS_ID_LENGTH={} allows fewer channel ids than WRS_MAX_CHANNELS, which is {}",
                config.id_length, config.channels_max
            ));
        }
    }
}

/// Refuses to start a node that would be open by accident. Client commands open no port, so they skip this check.
pub(super) fn check_exposure(config: &Config) -> Vec<String> {
    let mut conflicts = Vec::new();
    if config.is_open() && !config.is_auth_declined {
        let cause = match config.bind.to_canonical().is_loopback() {
            true => "WRS_TRUSTED_PROXIES names a proxy".to_owned(),
            false => format!("WRS_BIND={} accepts other machines", config.bind),
        };
        conflicts.push(format!(
            "{cause}, and anyone could list and delete channels: set WRS_AUTH_TOKEN, or WRS_AUTH=false to allow that"
        ));
    }
    if !config.has_cluster_port() && !config.seeds.is_empty() {
        conflicts.push(format!("WRS_SEEDS is set, but {NEEDS_CLUSTER_SECRET}"));
    }
    conflicts
}

/// Checks the listeners against each other and against the other settings.
fn check_listeners(config: &Config, conflicts: &mut Vec<String>) {
    let mut taken = vec![(SocketAddr::new(config.bind, config.api_port), "WRS_API_PORT")];
    if config.has_cluster_port() {
        taken.push((SocketAddr::new(config.node_bind(), config.node_port), "WRS_NODE_PORT"));
    }
    for listener in &config.listeners {
        let address = listener.address();
        if listener.is_tls() && config.tls.is_none() {
            conflicts.push(format!(
                "WRS_LISTEN: tls=true on {address} uses the API's certificate and requires WRS_SSL=true"
            ));
        }
        if let Some((_, user)) = taken.iter().find(|(other, _)| *other == address && address.port() != 0) {
            conflicts.push(format!("WRS_LISTEN: {address} is already used by {user}"));
        }
        taken.push((address, "another listener"));
    }
}

fn check_jsonp(config: &Config) -> Result<(), String> {
    if config.gateways.jsonp && !matches!((&config.allowed_origins, &config.cors_origins), (Origins::Any, Origins::Any))
    {
        return Err(
            "WRS_JSONP=true requires WRS_ALLOWED_ORIGINS=* and WRS_CORS_ORIGINS=*, because script tags send no \
             Origin that could be checked"
                .into(),
        );
    }
    Ok(())
}

fn check_cluster(config: &Config, warnings: &mut Vec<String>, conflicts: &mut Vec<String>) {
    let (heartbeat, min, max) = (config.heartbeat, config.election_timeout_min, config.election_timeout_max);
    if min > max {
        conflicts.push(format!(
            "WRS_NODE_MIN_ELECTION_TIMEOUT is {} ms but must not exceed WRS_NODE_MAX_ELECTION_TIMEOUT, which is {} ms",
            min.as_millis(),
            max.as_millis()
        ));
    }
    if heartbeat >= min {
        conflicts.push(format!(
            "WRS_NODE_HEARTBEAT is {} ms but must be less than WRS_NODE_MIN_ELECTION_TIMEOUT, which is {} ms",
            heartbeat.as_millis(),
            min.as_millis()
        ));
    }
    if config.cluster_secret.is_none() && config.cluster_secret_old.is_some() {
        conflicts.push("WRS_CLUSTER_SECRET_OLD requires WRS_CLUSTER_SECRET to be set to the new secret".into());
    }
    match (config.seeds.as_slice(), config.cluster_size) {
        ([seed], None) if seed.port.is_none() && seed.host.parse::<std::net::IpAddr>().is_err() => conflicts.push(
            "WRS_SEEDS is one name without a port: add a port, or set WRS_CLUSTER_SIZE if it resolves to all nodes"
                .into(),
        ),
        ([], Some(_)) => warnings.push("WRS_CLUSTER_SIZE is ignored without WRS_SEEDS".to_owned()),
        (seeds @ [_, _, ..], Some(size)) if seeds.len() != usize::from(size) => {
            conflicts.push(format!("WRS_CLUSTER_SIZE is {size} but WRS_SEEDS lists {} nodes", seeds.len()));
        }
        _ => {}
    }
}

/// A character of an HTTP token (RFC 9110 section 5.6.2), which a subprotocol is.
fn is_tchar(b: u8) -> bool {
    b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b)
}
