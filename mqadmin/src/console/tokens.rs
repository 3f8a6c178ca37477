//! Protects forms against forgery and against being sent twice.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::Read;

use crate::failure::Failure;
use crate::queries::body_text::to_hex;

/// Most confirmation pages that are open at once. Older ones expire.
const MAX_TOKENS: usize = 256;

/// Random tokens of the open confirmation pages. A form without a valid token is refused, and a token is valid once: other sites
/// cannot forge a form, and no action runs twice.
#[derive(Default)]
pub(super) struct Tokens(RefCell<VecDeque<String>>);

impl Tokens {
    pub(super) fn make(&self) -> Result<String, Failure> {
        let mut random = [0; 16];
        std::fs::File::open("/dev/urandom")
            .and_then(|mut file| file.read_exact(&mut random))
            .map_err(|error| Failure::io("cannot read /dev/urandom", error))?;
        let token = to_hex(&random);
        let mut tokens = self.0.borrow_mut();
        tokens.push_back(token.clone());
        if tokens.len() > MAX_TOKENS {
            tokens.pop_front();
        }
        Ok(token)
    }

    /// Uses a token up, or refuses its form.
    pub(super) fn redeem(&self, token: &str) -> Result<(), Failure> {
        if self.take(token) {
            return Ok(());
        }
        Err(Failure::Usage("this form was sent before, or has expired. Nothing was done now. Go back and reload its page".to_owned()))
    }

    fn take(&self, token: &str) -> bool {
        let mut tokens = self.0.borrow_mut();
        let found = tokens.iter().position(|known| known == token);
        found.and_then(|at| tokens.remove(at)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_once_and_the_oldest_expire() {
        let tokens = Tokens::default();
        let first = tokens.make().unwrap();
        let second = tokens.make().unwrap();
        assert!(!tokens.take("") && !tokens.take("guess"));
        assert!(tokens.take(&second) && !tokens.take(&second));
        for _ in 0..MAX_TOKENS {
            tokens.make().unwrap();
        }
        assert!(!tokens.take(&first));
    }
}
