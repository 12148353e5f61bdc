//! Connection strings: the hosts, the TLS settings and the login of a client.
//!
//! tokio-postgres parses the string, except for `sslmode` and `sslrootcert`, which mean what they do in libpq.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use cluster::tls::outbound::client_config;
use model::{Error, Result, error, fail};
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::passfile::Passwords;

/// The port of a host that is given without one.
const DEFAULT_PORT: u16 = 5432;

/// A parsed connection string.
#[derive(Clone)]
pub(crate) struct ClientConfig {
    /// The hosts in order of preference. There is at least one.
    pub(crate) addresses: Vec<Address>,
    pub(crate) tls: TlsConfig,
    /// The user, the password, the database and all other parameters.
    pub(crate) login: tokio_postgres::Config,
    /// The passwords by host, which are used if `login` has none.
    pub(super) passwords: Passwords,
}

/// The host and port at which a server accepts PostgreSQL connections.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    /// A name, an IP address, or the directory of a Unix socket.
    pub(crate) host: String,
    /// The IP address from the connection parameter `hostaddr`. If set, it is used instead of a DNS lookup of `host`.
    pub(super) ip: Option<IpAddr>,
    pub(crate) port: u16,
}

/// The TLS settings of a connection: whether it is encrypted, and how the server's certificate is checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TlsConfig {
    mode: TlsMode,
    /// The trusted CA certificates (`sslrootcert`): the path of a file, or `system` for those of the operating system.
    root_cert: Option<String>,
}

/// The value of `sslmode`, with the same meanings as in libpq.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TlsMode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl ClientConfig {
    /// Parses a URL, `key=value` pairs, or `host:port[,host:port…]`.
    ///
    /// # Errors
    ///
    /// 22023. The message never quotes the string, which may contain a password.
    pub(crate) fn parse(server: &str) -> Result<Self> {
        let url = format!("postgresql://{server}");
        let server = if server.contains("://") || server.contains('=') { server } else { &url };
        let (head, mut parameters, separator) = split_parameters(server);
        let mut take = |name: &str| {
            let mut value = None;
            parameters.retain(|parameter| {
                let found = parameter.split_once('=').filter(|(key, _)| key.trim() == name);
                value = found.map(|(_, raw)| raw).or(value);
                found.is_none()
            });
            // tokio-postgres undoes the quoting or the percent-encoding, as it does for a parameter that it knows.
            let prefix = if head.is_empty() { "" } else { "postgresql://?" };
            let decode = |raw| {
                Some(format!("{prefix}options={raw}").parse::<tokio_postgres::Config>().ok()?.get_options()?.into())
            };
            value.map(|raw| decode(raw).ok_or_else(invalid_address)).transpose()
        };
        let tls = TlsConfig::new(take("sslmode")?, take("sslrootcert")?)?;
        let login: tokio_postgres::Config =
            format!("{head}{}", parameters.join(separator)).parse().map_err(|_| invalid_address())?;
        Ok(Self {
            addresses: pair_addresses(&login).ok_or_else(invalid_address)?,
            tls,
            login,
            passwords: Passwords::default(),
        })
    }

    /// Returns whether the connection string sets anything besides hosts, ports and TLS, such as a user or a password.
    pub(crate) fn has_login_parameters(&self) -> bool {
        let bare = Self { login: tokio_postgres::Config::new(), ..self.clone() };
        let differs = |address| self.for_address(address) != bare.for_address(address);
        self.login.get_connect_timeout().is_some() || self.addresses.iter().any(differs)
    }

    /// Returns a tokio-postgres configuration with `address` as its only host. The other parameters are copied one by
    /// one, because tokio-postgres cannot remove hosts from a configuration.
    pub(super) fn for_address(&self, address: &Address) -> tokio_postgres::Config {
        let login = &self.login;
        let mut config = tokio_postgres::Config::new();
        config.host(&address.host).port(address.port).ssl_mode(self.tls.ssl_mode());
        config.ssl_negotiation(login.get_ssl_negotiation()).channel_binding(login.get_channel_binding());
        config.target_session_attrs(login.get_target_session_attrs());
        config.keepalives(login.get_keepalives()).keepalives_idle(login.get_keepalives_idle());
        address.ip.map(|ip| config.hostaddr(ip));
        login.get_user().map(|user| config.user(user));
        let listed = || self.passwords.find(address, login.get_dbname()?, login.get_user()?).map(str::as_bytes);
        login.get_password().or_else(listed).map(|password| config.password(password));
        login.get_dbname().map(|database| config.dbname(database));
        login.get_options().map(|options| config.options(options));
        login.get_application_name().map(|name| config.application_name(name));
        login.get_tcp_user_timeout().map(|timeout| config.tcp_user_timeout(*timeout));
        login.get_keepalives_interval().map(|interval| config.keepalives_interval(interval));
        login.get_keepalives_retries().map(|retries| config.keepalives_retries(retries));
        config
    }
}

fn invalid_address() -> Error {
    error!(InvalidParameterValue, "invalid server address or connection string")
        .with_hint("Use host:port, or postgresql://user:password@host:port,host:port/database")
}

/// Splits a connection string into the part before its parameters, the parameters as written, and their separator.
fn split_parameters(server: &str) -> (&str, Vec<&str>, &'static str) {
    if server.starts_with("postgresql://") || server.starts_with("postgres://") {
        let hosts = server.find('@').unwrap_or(0);
        let (head, query) = server.split_at(server[hosts..].find('?').map_or(server.len(), |at| hosts + at + 1));
        return (head, query.split('&').filter(|parameter| !parameter.is_empty()).collect(), "&");
    }
    let mut parameters = Vec::new();
    let mut rest = server.trim_start();
    while !rest.is_empty() {
        let value = rest.split_once('=').map_or("", |(_, value)| value.trim_start());
        let (parameter, after) = rest.split_at(rest.len() - value.len() + value_length(value));
        parameters.push(parameter);
        rest = after.trim_start();
    }
    ("", parameters, " ")
}

/// Returns the length of the value at the start of `text`, which may be quoted and contain backslash escapes.
fn value_length(text: &str) -> usize {
    let quoted = text.starts_with('\'');
    let mut characters = text.char_indices().skip(usize::from(quoted));
    while let Some((at, character)) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '\'' if quoted => return at + 1,
            space if space.is_whitespace() && !quoted => return at,
            _ => {}
        }
    }
    text.len()
}

/// Pairs hosts with their ports; None if there is no host or the lists do not match.
fn pair_addresses(login: &tokio_postgres::Config) -> Option<Vec<Address>> {
    let hosts = login.get_hosts();
    let ips = login.get_hostaddrs();
    let ports = login.get_ports();
    let matching = (ports.len() <= 1 || ports.len() == hosts.len()) && (ips.is_empty() || ips.len() == hosts.len());
    let address = |(at, host): (usize, &Host)| Address {
        host: match host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(path) => path.display().to_string(),
        },
        ip: ips.get(at).copied(),
        port: ports.get(at).or(ports.first()).copied().unwrap_or(DEFAULT_PORT),
    };
    (matching && !hosts.is_empty()).then(|| hosts.iter().enumerate().map(address).collect())
}

impl Address {
    /// Returns whether the host is the directory of a Unix socket.
    pub(crate) fn is_unix(&self) -> bool {
        self.host.starts_with('/')
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl TlsConfig {
    /// Builds the settings from `sslmode` and `sslrootcert`, which default to `PGSSLMODE` and `PGSSLROOTCERT`.
    fn new(mode: Option<String>, authorities: Option<String>) -> Result<Self> {
        let or_variable = |value: Option<String>, variable| {
            value.or_else(|| std::env::var(variable).ok()).filter(|value| !value.is_empty())
        };
        let authorities = or_variable(authorities, "PGSSLROOTCERT");
        let system = authorities.as_deref() == Some("system");
        let mode = match or_variable(mode, "PGSSLMODE").as_deref() {
            None if system => TlsMode::VerifyFull,
            Some("disable") => TlsMode::Disable,
            None | Some("allow" | "prefer") => TlsMode::Prefer,
            Some("require") => TlsMode::Require,
            Some("verify-ca") => TlsMode::VerifyCa,
            Some("verify-full") => TlsMode::VerifyFull,
            Some(other) => {
                return Err(error!(InvalidParameterValue, "invalid sslmode value: \"{other}\"")
                    .with_hint("Use disable, allow, prefer, require, verify-ca or verify-full."));
            }
        };
        if system && mode != TlsMode::VerifyFull {
            fail!(InvalidParameterValue, "sslrootcert=system requires sslmode=verify-full");
        }
        Ok(Self { mode, root_cert: authorities })
    }

    /// Returns whether TLS is never, possibly or always used.
    pub(crate) fn ssl_mode(&self) -> SslMode {
        match self.mode {
            TlsMode::Disable => SslMode::Disable,
            TlsMode::Prefer => SslMode::Prefer,
            TlsMode::Require | TlsMode::VerifyCa | TlsMode::VerifyFull => SslMode::Require,
        }
    }

    /// Builds the TLS connector. The CA certificates are read each time, so that replacing them needs no restart.
    pub(crate) fn connector(&self) -> Result<MakeRustlsConnect, String> {
        let default_file = || Some(std::env::home_dir()?.join(".postgresql/root.crt")).filter(|file| file.exists());
        let file = match self.root_cert.as_deref() {
            _ if matches!(self.mode, TlsMode::Disable | TlsMode::Prefer) => None,
            Some("system") => None,
            Some(file) => Some(PathBuf::from(file)),
            None => default_file(),
        };
        match (self.mode, file) {
            (TlsMode::VerifyFull, None) => MakeRustlsConnect::with_native_certs()
                .map(|(connector, _)| connector)
                .map_err(|_| "no trusted CA certificates were found on this machine: set sslrootcert".to_owned()),
            (TlsMode::VerifyCa, None) => Err("sslmode=verify-ca requires sslrootcert".to_owned()),
            (mode, file) => client_config(file.as_deref(), mode == TlsMode::VerifyFull)
                .map(MakeRustlsConnect::new)
                .map_err(|fault| format!("cannot read sslrootcert {fault}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_parameters_are_read_from_urls_and_from_pairs() {
        let expected = TlsConfig { mode: TlsMode::VerifyFull, root_cert: Some("/my ca.crt".to_owned()) };
        for server in [
            "postgresql://u:p?w@a:1/d?sslmode=verify-full&application_name=x&sslrootcert=/my%20ca.crt",
            "host=a sslrootcert = '/my ca.crt' password='p?w' sslmode=verify-full application_name=x",
            r"sslmode=disable host=a password=p?w application_name=x sslmode=verify-full sslrootcert=/my\ ca.crt",
        ] {
            let config = ClientConfig::parse(server).unwrap();
            assert_eq!(config.tls, expected, "{server}");
            assert_eq!(config.login.get_password(), Some(&b"p?w"[..]), "{server}");
            assert_eq!(config.login.get_application_name(), Some("x"), "{server}");
        }
        for server in
            ["host=a sslmode=maybe", "host=a sslmode=require sslrootcert=system", "host=a,b,c port=1,2", "a b=c"]
        {
            assert!(ClientConfig::parse(server).is_err(), "{server}");
        }
    }
}
