//! Decides when a password that the server has refused is sent again. Servers lock an account after a few such attempts.

use std::sync::Mutex;

/// The pause after the first, the second and every further refusal.
const PAUSES_MS: [i64; 3] = [60_000, 300_000, 1_800_000];
const LOGINS_MAX: usize = 256;

/// Shared by the tables of this process, which may use one account, and by the restarts of their jobs.
pub static REFUSED_LOGINS: Mutex<RefusedLogins> = Mutex::new(RefusedLogins(Vec::new()));

/// The logins that servers have refused, oldest first.
#[derive(Default)]
pub struct RefusedLogins(Vec<RefusedLogin>);

struct RefusedLogin {
    /// A hash of the server, the user and the password. A changed password is therefore tried at once.
    login: u64,
    refusals: usize,
    until_ms: i64,
    message: String,
}

impl RefusedLogins {
    /// Returns the error's message with the length of the pause.
    pub fn record_refusal(&mut self, login: u64, error: &str, now_ms: i64) -> String {
        let earlier_refusals = self.0.iter().find(|known| known.login == login).map_or(0, |known| known.refusals);
        self.forget_login(login);
        if self.0.len() == LOGINS_MAX {
            self.0.remove(0);
        }

        let pause_ms = PAUSES_MS[earlier_refusals.min(PAUSES_MS.len() - 1)];
        let message = format!("{error}; this worker does not send them again for {} min", pause_ms / 60_000);
        let refusals = earlier_refusals + 1;
        self.0.push(RefusedLogin { login, refusals, until_ms: now_ms + pause_ms, message: message.clone() });
        message
    }

    pub fn forget_login(&mut self, login: u64) {
        self.0.retain(|known| known.login != login);
    }

    /// The message of the last refusal, while its pause lasts.
    pub fn find_refusal(&self, login: u64, now_ms: i64) -> Option<String> {
        self.0.iter().find(|known| known.login == login && now_ms < known.until_ms).map(|known| known.message.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_password_is_tried_four_times_in_an_hour_and_a_new_one_at_once() {
        let mut refused = RefusedLogins::default();
        let mut attempts = Vec::new();
        for second in 0..3_600 {
            if refused.find_refusal(7, second * 1_000).is_none() {
                refused.record_refusal(7, "denied", second * 1_000);
                attempts.push(second);
            }
        }

        assert_eq!(attempts, [0, 60, 360, 2_160]);
        assert_eq!(refused.find_refusal(8, 3_600_000), None);
        assert!(refused.record_refusal(8, "denied", 3_600_000).ends_with("for 1 min"));
    }
}
