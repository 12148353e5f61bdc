//! Delays the responses to wrong passwords, to slow down brute-force guessing.
//!
//! Failures are counted for each client address and user name. Their delays double and are queued one after another, so
//! parallel connections gain little. A correct password waits for that queue too. Otherwise a client could infer from
//! the lack of a quick response that its guess was wrong, and disconnect. No user is locked out, and no response waits
//! longer than [`WAIT_MAX`].

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The delay of the response to the first failed login.
const DELAY_MIN: Duration = Duration::from_millis(250);
/// The upper limit of the delay for one wrong password. The delay doubles with each consecutive failure until it
/// reaches this.
const DELAY_MAX: Duration = Duration::from_secs(2);
/// The maximum time that a login response is delayed, including the time queued behind the delays of earlier failed
/// logins.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The time without a failed login after which a client's failure count is reset.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// The maximum number of (client address, user name) pairs whose failed logins are tracked.
const CLIENTS_MAX: usize = 4096;
/// The maximum number of bytes of a user name that are logged for a failed login.
const LOGGED_NAME_BYTES_MAX: usize = 64;

/// Tracks recent failed logins and computes how long to delay the responses, to slow down password guessing.
#[derive(Default)]
pub(crate) struct LoginThrottle {
    /// The recent failed logins for each client address and user name. The key is a hash of the two, so that long names
    /// cannot use up memory.
    failures: Mutex<HashMap<u64, Failures>>,
    hasher: RandomState,
}

/// Consecutive failures of one user from one address.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failures {
    /// The number of failures.
    pub(super) count: u32,
    /// The earliest time at which the last failure may be reported to the client.
    pub(super) answer_at: Instant,
}

impl LoginThrottle {
    /// Records a login, and logs it if its password was wrong. Returns the time at which to respond, unless that is
    /// now.
    pub(crate) fn record_attempt(&self, peer: SocketAddr, name: &str, accepted: bool) -> Option<Instant> {
        let address = peer.ip().to_canonical();
        let now = Instant::now();
        if accepted {
            return self.record_success(address, name, now);
        }
        let failures = self.record_failure(address, name, now);
        let user = &name[..name.floor_char_boundary(LOGGED_NAME_BYTES_MAX)];
        tracing::warn!(?user, %peer, failures = failures.count, "password authentication failed");
        metrics::counter!("marigraph_pg_login_failures_total").increment(1);
        Some(failures.answer_at)
    }

    /// Records a wrong password, and returns the failure count and the time at which to respond.
    pub(super) fn record_failure(&self, address: IpAddr, user: &str, now: Instant) -> Failures {
        let key = self.hasher.hash_one((address, user));
        let mut failures_by_key = self.failures.lock();
        let earlier = failures_by_key.remove(&key).filter(|earlier| now < earlier.answer_at + FORGET_AFTER);
        let earlier = earlier.unwrap_or(Failures { count: 0, answer_at: now });
        let delay = DELAY_MIN.saturating_mul(2_u32.saturating_pow(earlier.count)).min(DELAY_MAX);
        let answer_at = (earlier.answer_at.max(now) + delay).min(now + WAIT_MAX);
        if failures_by_key.len() >= CLIENTS_MAX
            && let Some((&oldest, _)) = failures_by_key.iter().min_by_key(|(_, failures)| failures.answer_at)
        {
            failures_by_key.remove(&oldest);
        }
        let failures = Failures { count: earlier.count.saturating_add(1), answer_at };
        failures_by_key.insert(key, failures);
        failures
    }

    /// Records a correct password. Returns the time at which to respond, or `None` to respond now.
    ///
    /// The response waits behind the delayed responses to earlier wrong passwords. Otherwise a quick response would
    /// reveal which guess was right.
    pub(super) fn record_success(&self, address: IpAddr, user: &str, now: Instant) -> Option<Instant> {
        let key = self.hasher.hash_one((address, user));
        let mut failures_by_key = self.failures.lock();
        let pending = failures_by_key.get(&key).map(|failures| failures.answer_at).filter(|answer_at| *answer_at > now);
        if pending.is_none() {
            failures_by_key.remove(&key);
        }
        pending
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[test]
    fn delays_double_until_the_right_password_arrives() {
        let throttle = LoginThrottle::default();
        let mut now = Instant::now();
        for expected_ms in [250, 500, 1000, 2000, 2000] {
            let answer_at = throttle.record_failure(LOOPBACK, "ann", now).answer_at;
            assert_eq!((answer_at - now).as_millis(), expected_ms);
            now = answer_at;
        }
        assert_eq!(throttle.record_success(LOOPBACK, "ann", now), None);
        assert_eq!(throttle.record_failure(LOOPBACK, "ann", now).count, 1);
        assert_eq!(throttle.record_failure(LOOPBACK, "ann", now + FORGET_AFTER * 2).count, 1);
    }

    #[test]
    fn parallel_guesses_queue_and_delay_only_their_own_user_and_address() {
        let throttle = LoginThrottle::default();
        let now = Instant::now();
        let waits = (0..6).map(|_| (throttle.record_failure(LOOPBACK, "ann", now).answer_at - now).as_millis());
        assert_eq!(waits.collect::<Vec<_>>(), [250, 750, 1750, 3750, 5000, 5000]);
        assert_eq!(throttle.record_success(LOOPBACK, "ann", now), Some(now + WAIT_MAX));
        assert_eq!(throttle.record_success(LOOPBACK, "bob", now), None);
        assert_eq!(throttle.record_success(Ipv4Addr::new(127, 0, 0, 2).into(), "ann", now), None);
    }

    #[test]
    fn the_number_of_remembered_clients_is_bounded() {
        let throttle = LoginThrottle::default();
        let now = Instant::now();
        for user in 0..CLIENTS_MAX + 10 {
            throttle.record_failure(LOOPBACK, &user.to_string(), now);
        }
        assert_eq!(throttle.failures.lock().len(), CLIENTS_MAX);
    }
}
