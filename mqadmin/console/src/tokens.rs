//! One-time tokens that protect the web console's forms against cross-site request forgery and double submission.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::Read;

use minimq_ops::failure::Failure;
use minimq_ops::queries::body_text::to_hex;

/// Maximum number of outstanding tokens. Beyond this, issuing a token expires the oldest one.
const MAX_TOKENS: usize = 256;

#[derive(Default)]
pub(super) struct Tokens(RefCell<VecDeque<String>>);

impl Tokens {
    pub(super) fn issue(&self) -> Result<String, Failure> {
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

    pub(super) fn redeem(&self, token: &str) -> Result<(), Failure> {
        if self.take(token) {
            return Ok(());
        }
        Err(Failure::Usage(
            "this form was sent before, or has expired. Nothing was done now. Go back and reload its page".to_owned(),
        ))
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
        let first = tokens.issue().unwrap();
        let second = tokens.issue().unwrap();
        assert!(!tokens.take("") && !tokens.take("guess"));
        assert!(tokens.take(&second) && !tokens.take(&second));
        for _ in 0..MAX_TOKENS {
            tokens.issue().unwrap();
        }
        assert!(!tokens.take(&first));
    }
}
