//! Reads the settings of object stores from the environment, and keeps their secrets out of messages.

use std::collections::BTreeMap;
use std::str::FromStr;

use model::{Result, fail};

const PROVIDERS: [&str; 3] = ["AWS_", "AZURE_", "GOOGLE_"];
/// The endings of the variables that hold a secret.
const SECRETS: [&str; 3] = ["_KEY", "_TOKEN", "_SECRET"];
/// The endings of the variables that become part of a URL or a header, where the library would panic on white space.
const SINGLE_WORDS: [&str; 6] = ["_KEY_ID", "SESSION_TOKEN", "_STORAGE_TOKEN", "_REGION", "_ACCOUNT_NAME", "_ENDPOINT"];
/// A shorter secret would also be found in ordinary words.
const SECRET_BYTES_MIN: usize = 12;

/// Environment variables, without the white space that a file of secrets leaves around them.
pub(super) struct Environment(pub(super) BTreeMap<String, String>);

impl Environment {
    pub(super) fn new<T: AsRef<str>>(variables: impl IntoIterator<Item = (T, T)>) -> Self {
        Self(
            variables
                .into_iter()
                .map(|(name, value)| (name.as_ref().to_owned(), value.as_ref().trim().to_owned()))
                .collect(),
        )
    }

    /// Returns the variables of this process.
    pub(super) fn read() -> Self {
        Self::new(std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())))
    }

    /// Returns the variables that start with `prefix` and are settings of the library.
    pub(super) fn select_settings<K: FromStr>(&self, prefix: &str) -> Result<Vec<(K, &str)>> {
        let mut settings = Vec::new();
        for (name, value) in self.0.iter().filter(|(name, _)| name.starts_with(prefix)) {
            let Ok(key) = name.to_ascii_lowercase().parse() else { continue };
            if SINGLE_WORDS.iter().any(|end| name.ends_with(end)) && !value.bytes().all(|byte| byte.is_ascii_graphic())
            {
                fail!(InvalidParameterValue, "{name} contains white space or a character that is not ASCII");
            }
            settings.push((key, value.as_str()));
        }
        Ok(settings)
    }

    /// Removes the values of secret variables from a message, and the logins and queries of its URLs.
    pub(super) fn hide_secrets(&self, message: &str) -> String {
        let mut message: String = message.split_inclusive([' ', '\n', '"', '<', ')']).map(strip_url).collect();
        for (name, value) in &self.0 {
            if PROVIDERS.iter().any(|start| name.starts_with(start)) && SECRETS.iter().any(|end| name.ends_with(end)) {
                // A response may quote only the signature of a SAS token.
                let signature = value.split(['?', '&']).find_map(|part| part.strip_prefix("sig="));
                for secret in
                    [value.as_str()].into_iter().chain(signature).filter(|secret| secret.len() >= SECRET_BYTES_MIN)
                {
                    message = message.replace(secret, &format!("${name}"));
                }
            }
        }
        message
    }
}

/// Removes the login and the query from a word that is a URL.
fn strip_url(word: &str) -> String {
    let url = word.trim_end_matches([' ', '\n', '"', '<', ')']);
    let Some((scheme, rest)) = url.split_once("://") else { return word.to_owned() };
    let rest = rest.split('?').next().unwrap_or(rest);
    let host_start = rest[..rest.find('/').unwrap_or(rest.len())].rfind('@').map_or(0, |at| at + 1);
    format!("{scheme}://{}{}", &rest[host_start..], &word[url.len()..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden() {
        let environment = Environment::new([("AWS_SESSION_TOKEN", "0123456789abc\n")]);
        let message = environment.hide_secrets("(http://me:secret@host/a@b?sig=secret) <Token>0123456789abc</Token>");
        assert_eq!(message, "(http://host/a@b) <Token>$AWS_SESSION_TOKEN</Token>");
    }
}
