//! Validates and hashes the passwords of CREATE USER and ALTER USER.

use model::catalog::ScramVerifier;
use model::{Catalog, Result, error, fail};

use crate::statement::StatementContext;
use sql_functions::pg::format::decode_base64;
use syntax::statement::UserOptions;

/// The start of a password that the client has hashed, as psql's `\password` does.
const VERIFIER_PREFIX: &str = "SCRAM-SHA-256$";
/// The most iterations in a client's verifier. The server repeats them to recognize an empty password.
const ITERATIONS_MAX: u32 = 100_000;
/// The maximum length of a password or a verifier.
const PASSWORD_BYTES_MAX: usize = 1024;

/// Returns the password that `options` specify. `None` leaves it unchanged, and `Some(None)` removes it.
pub(super) fn new_password(
    context: &mut StatementContext,
    catalog: &Catalog,
    options: &UserOptions,
) -> Result<Option<Option<ScramVerifier>>> {
    let Some(password) = &options.password else { return Ok(None) };
    if !catalog.principal(&context.current_user()).is_superuser() {
        check_own_password(password.as_deref().unwrap_or_default(), context.engine.settings.password_length_min)?;
    }
    let Some(password) = password else { return Ok(Some(None)) };
    if password.is_empty() && !options.pass {
        context.notice("00000", "empty string is not a valid password, clearing password".to_owned());
        return Ok(Some(None));
    }
    if password.len() > PASSWORD_BYTES_MAX {
        fail!(ProgramLimitExceeded, "a password can be at most {PASSWORD_BYTES_MAX} bytes long");
    }
    let verifier = match password.strip_prefix(VERIFIER_PREFIX) {
        Some(text) => parse_verifier(text).ok_or_else(|| {
            error!(InvalidParameterValue, "invalid SCRAM-SHA-256 verifier").with_hint(format!(
                "Write {VERIFIER_PREFIX}iterations:salt$StoredKey:ServerKey, with at most {ITERATIONS_MAX} \
                 iterations."
            ))
        }),
        None => check_password(password, options.pass).and_then(|()| (context.engine.scram)(password)),
    };
    Ok(Some(Some(verifier?)))
}

/// Keeps users from removing their own password or choosing a short one. A verifier does not reveal the length.
fn check_own_password(password: &str, length_min: usize) -> Result<()> {
    if password.is_empty() {
        fail!(InsufficientPrivilege, "only a superuser can remove a password");
    }
    if password.chars().count() < length_min && !password.starts_with(VERIFIER_PREFIX) {
        fail!(InvalidParameterValue, "password must be at least {length_min} characters long");
    }
    Ok(())
}

/// Parses `iterations:salt$StoredKey:ServerKey`, in which the last three are base64.
fn parse_verifier(text: &str) -> Option<ScramVerifier> {
    let (parameters, keys) = text.split_once('$')?;
    let (iterations, salt) = parameters.split_once(':')?;
    let (stored_key, server_key) = keys.split_once(':')?;
    let decode_key = |text| <[u8; 32]>::try_from(decode_base64(text).ok()?).ok();
    Some(ScramVerifier {
        iterations: iterations.parse().ok().filter(|count| (1..=ITERATIONS_MAX).contains(count))?,
        salt: decode_base64(salt).ok().filter(|salt| !salt.is_empty())?,
        salted_password: [decode_key(stored_key)?, decode_key(server_key)?].concat(),
    })
}

/// Validates a new password. TDengine's length and complexity rules apply only if it was given with the keyword PASS
/// (`pass`) rather than PASSWORD. Unlike in PostgreSQL, an MD5 hash is rejected.
fn check_password(password: &str, pass: bool) -> Result<()> {
    let md5 = |hash: &str| hash.len() == 32 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    if password.strip_prefix("md5").is_some_and(md5) {
        return Err(error!(FeatureNotSupported, "MD5-hashed passwords are not supported")
            .with_hint("Send the password itself: ALTER USER … PASSWORD '…'."));
    }
    if !pass {
        return Ok(());
    }
    if !(8..=255).contains(&password.chars().count()) {
        return Err(error!(InvalidParameterValue, "password must be 8 to 255 characters long")
            .with_hint("To set a password of any length, write PASSWORD '…' instead of PASS '…'."));
    }
    let classes: [fn(char) -> bool; 4] =
        [|c| c.is_uppercase(), |c| c.is_lowercase(), |c| c.is_numeric(), |c| !c.is_alphanumeric()];
    if classes.iter().filter(|class| password.chars().any(**class)).count() < 3 {
        return Err(error!(
            InvalidParameterValue,
            "password must contain at least three of: upper case, lower case, digits, other characters"
        )
        .with_hint("To set a simpler password, write PASSWORD '…' instead of PASS '…'."));
    }
    Ok(())
}
