//! Messages from a server or a library may echo what was sent to it, so secrets are masked before they are shown.

use crate::secrets::HiddenSecrets;

/// Maximum number of characters shown of a server's message.
const SHOWN_MAX: usize = 300;

/// Masks secrets in messages. It implements neither `Debug` nor `Display`, because it holds the secrets.
#[derive(Clone, Default)]
pub struct SecretMasks(HiddenSecrets);

impl SecretMasks {
    pub fn new(secrets: impl IntoIterator<Item = String>) -> SecretMasks {
        SecretMasks(HiddenSecrets::new(secrets))
    }

    /// Returns the message as one line of bounded length, without secrets.
    pub fn hide(&self, text: &str) -> String {
        let text = self.0.hide(text);
        let plain = |c: char| if c.is_control() { ' ' } else { c };
        let short: String = text.trim().chars().take(SHOWN_MAX).map(plain).collect();
        if short.len() < text.trim().len() { short + "…" } else { short }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_and_long_words_cut() {
        let masks = SecretMasks::new(["Bearer hunter2".into(), "hunter2".into(), "a".into()]);
        assert_eq!(masks.hide("you sent 'Bearer hunter2'\nand \"hunter2\" "), "you sent '***' and \"***\"");
        assert_eq!(masks.hide(&"x".repeat(1_000)).chars().count(), SHOWN_MAX + 1);
    }
}
