//! Authentication to a relay (NIP-42) on one connection: a challenge, a signed response, and the
//! relay's verdict.

use quorate_machine::Time;
use quorate_quorum::nostr::{EventId, SecretKey};

use super::Now;
use crate::rollout::relay::frames;

/// Timeout for the relay's challenge or verdict, in milliseconds.
pub(super) const AUTH_WAIT_MS: u64 = 4_000;
/// Maximum number of challenges signed on one connection.
const MAX_ANSWERS: u32 = 4;

/// The authentication state of one connection.
#[derive(Debug, Default)]
pub(super) struct Auth {
    /// The relay's most recent challenge.
    challenge: Option<String>,
    answers: u32,
    state: AuthState,
}

#[derive(Debug, Default)]
enum AuthState {
    /// The relay has not demanded authentication.
    #[default]
    Idle,
    /// The relay demanded authentication, but has not sent a challenge yet.
    Unchallenged { until: Time },
    /// The signed response was sent.
    Sent { id: EventId, until: Time },
    /// The relay accepted the response, or did not reply in time.
    Done,
    /// Authentication failed, for this reason.
    Failed(String),
}

/// The next step after a relay has demanded authentication.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Demand {
    /// Authentication is in progress.
    Wait,
    /// Send this authentication message first.
    Send(String),
    /// Authentication has already finished or failed: see [`Auth::failure`].
    Impossible,
}

impl Auth {
    /// Handles a request that was rejected because the client is not authenticated.
    pub(super) fn demand(&mut self, key: Option<&SecretKey>, url: &str, at: Now) -> Demand {
        match &self.state {
            AuthState::Idle => {}
            AuthState::Unchallenged { .. } | AuthState::Sent { .. } => return Demand::Wait,
            AuthState::Done | AuthState::Failed(_) => return Demand::Impossible,
        }
        let Some(key) = key else {
            self.state = AuthState::Failed(
                "the relay requires authentication, but no key is set".to_owned(),
            );
            return Demand::Impossible;
        };
        match self.challenge.take() {
            Some(challenge) => Demand::Send(self.answer(key, url, &challenge, at)),
            None => {
                // The challenge may arrive after the rejection.
                self.state = AuthState::Unchallenged { until: at.now.after_ms(AUTH_WAIT_MS) };
                Demand::Wait
            }
        }
    }

    /// Handles a challenge from the relay. Returns the response to send if authentication is in
    /// progress.
    pub(super) fn challenged(
        &mut self,
        challenge: String,
        key: Option<&SecretKey>,
        url: &str,
        at: Now,
    ) -> Option<String> {
        let waiting = matches!(self.state, AuthState::Unchallenged { .. } | AuthState::Sent { .. });
        match key {
            Some(key) if waiting && self.answers < MAX_ANSWERS => {
                Some(self.answer(key, url, &challenge, at))
            }
            _ => {
                self.challenge = Some(challenge);
                None
            }
        }
    }

    fn answer(&mut self, key: &SecretKey, url: &str, challenge: &str, at: Now) -> String {
        self.answers += 1;
        let (id, text) = frames::authenticate(key, url, challenge, at.wall_s);
        self.state = AuthState::Sent { id, until: at.now.after_ms(AUTH_WAIT_MS) };
        text
    }

    /// Handles the relay's verdict on the event `id`. Returns whether that event was the
    /// authentication.
    pub(super) fn is_answered(&mut self, id: EventId, taken: bool, why: &str) -> bool {
        if !matches!(self.state, AuthState::Sent { id: sent, .. } if sent == id) {
            return false;
        }
        let refused = || AuthState::Failed(format!("the relay rejected the authentication: {why}"));
        self.state = if taken { AuthState::Done } else { refused() };
        true
    }

    /// Returns the deadline of the authentication in progress.
    pub(super) fn until(&self) -> Option<Time> {
        match self.state {
            AuthState::Unchallenged { until } | AuthState::Sent { until, .. } => Some(until),
            _ => None,
        }
    }

    /// Handles the expiry of the deadline.
    pub(super) fn give_up(&mut self) {
        self.state = match self.state {
            AuthState::Sent { .. } => AuthState::Done,
            _ => AuthState::Failed(
                "the relay requires authentication, but sent no challenge".to_owned(),
            ),
        };
    }

    /// Returns the reason why authentication failed, if it did.
    pub(super) fn failure(&self) -> Option<String> {
        match &self.state {
            AuthState::Failed(why) => Some(why.clone()),
            _ => None,
        }
    }
}
