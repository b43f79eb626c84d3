//! The password file of mosquitto, as `mosquitto_passwd` writes it.
//!
//! A line is `USER:$6$SALT$HASH`, with the SHA-512 of the password and the salt, or `USER:$7$ROUNDS$SALT$HASH`, with
//! PBKDF2-HMAC-SHA512. Salt and hash are in Base64.

use std::{collections::BTreeMap, num::NonZeroU32};

use data_encoding::BASE64;
use ring::{digest, pbkdf2};

use super::{LineError, lines};

/// Most rounds of PBKDF2. A check blocks the server: 20,000 rounds take about 10 ms.
const ROUNDS_MAX: u32 = 20_000;

/// Users, each with the hash of its password.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Passwords {
    users: BTreeMap<String, Hashed>,
    skipped: Vec<LineError>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Hashed {
    /// `None` for plain SHA-512.
    rounds: Option<NonZeroU32>,
    salt: Vec<u8>,
    hash: [u8; 64],
}

impl Passwords {
    /// Reads the text of a password file. A bad line is skipped, as mosquitto does: it admits nobody, and so must not keep the
    /// removal of another user from taking effect.
    ///
    /// # Errors
    /// [`LineError`], if the file has only bad lines.
    pub fn parse(text: &str) -> Result<Self, LineError> {
        let mut passwords = Self::default();
        for (line, error) in lines(text) {
            let Some((user, hashed)) = line.split_once(':') else {
                passwords.skipped.push(error("a line is USER:HASH"));
                continue;
            };
            match Hashed::parse(hashed.trim()) {
                Ok(hashed) => _ = passwords.users.insert(user.trim().to_owned(), hashed),
                Err(reason) => passwords.skipped.push(error(reason)),
            }
        }
        match passwords.skipped.first() {
            Some(error) if passwords.users.is_empty() => Err(error.clone()),
            _ => Ok(passwords),
        }
    }

    /// The lines that were skipped.
    #[must_use]
    pub fn skipped(&self) -> &[LineError] {
        &self.skipped
    }

    pub(super) fn contains(&self, user: &str) -> bool {
        self.users.contains_key(user)
    }

    /// Whether `password` is that of `user`; `None` if there is no such user.
    pub(super) fn verify(&self, user: &str, password: Option<&[u8]>) -> Option<bool> {
        let Hashed { rounds, salt, hash } = self.users.get(user)?;
        Some(password.is_some_and(|password| match rounds {
            Some(rounds) => pbkdf2::verify(pbkdf2::PBKDF2_HMAC_SHA512, *rounds, salt, password, hash).is_ok(),
            // BLAKE3 hashes are compared in constant time.
            None => {
                blake3::hash(digest::digest(&digest::SHA512, &[password, salt].concat()).as_ref()) == blake3::hash(hash)
            }
        }))
    }
}

impl Hashed {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let (rounds, salt, hash) = match text.split('$').collect::<Vec<_>>()[..] {
            ["", "6", salt, hash] => (None, salt, hash),
            ["", "7", rounds, salt, hash] => {
                let rounds = rounds.parse().ok().filter(|rounds: &NonZeroU32| rounds.get() <= ROUNDS_MAX);
                (Some(rounds.ok_or("the number of rounds is not 1 to 20000")?), salt, hash)
            }
            ["", _, _, ..] => {
                return Err(
                    "this kind of hash is not read; remove the line, and run mosquitto_passwd -H sha512-pbkdf2 FILE USER",
                );
            }
            // The option -U is no advice: it would hash the hashes of all other users again.
            _ => return Err("the password is not hashed; remove the line, and run mosquitto_passwd FILE USER"),
        };
        let decode = |text: &str| BASE64.decode(text.as_bytes()).map_err(|_| "the salt or the hash is not Base64");
        Ok(Self { rounds, salt: decode(salt)?, hash: decode(hash)?.try_into().map_err(|_| "the hash is cut off")? })
    }
}
