//! Basic and Digest authentication (RFC 7616, and RFC 2069 for challenges without `qop`).
//!
//! Challenges are read leniently, since cameras omit quotes, vary the case of names, and put any text into the realm.

use data_encoding::{BASE64, HEXLOWER};

/// Maximum number of challenges of one response that are tried. Cameras lock out clients after a few wrong logins.
const CHALLENGES_MAX: usize = 3;

/// A scheme with its parameters, as in `WWW-Authenticate` and `Authorization`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Challenge {
    scheme: String,
    parameters: Vec<(String, String)>,
    /// The number of requests that have used the nonce.
    count: u32,
}

impl Challenge {
    /// The challenges in a header, which may hold several.
    pub(super) fn read(header: &str) -> Vec<Self> {
        let (mut rest, mut found) = (header, Vec::<Self>::new());
        loop {
            rest = rest.trim_start_matches([' ', '\t', ',', '=']);
            let (word, behind) = rest.split_at(rest.find([' ', '\t', ',', '=']).unwrap_or(rest.len()));
            if word.is_empty() {
                return found;
            }
            let Some(value) = behind.trim_start().strip_prefix('=') else {
                found.push(Self { scheme: word.to_ascii_lowercase(), parameters: Vec::new(), count: 0 });
                rest = behind;
                continue;
            };
            let (value, behind) = split_value(value.trim_start());
            found.last_mut().into_iter().for_each(|last| last.parameters.push((word.to_owned(), value.clone())));
            rest = behind;
        }
    }

    /// The challenges worth answering, in the order offered. Basic reveals the password, so it counts only without Digest.
    pub(super) fn choose<'a>(headers: impl Iterator<Item = &'a str>) -> Vec<Self> {
        let all: Vec<Self> = headers.flat_map(Self::read).collect();
        let is_digest = |one: &Self| one.scheme == "digest" && one.hash().is_some();
        let has_digest = all.iter().any(is_digest);
        let is_wanted = |one: &Self| if has_digest { is_digest(one) } else { one.scheme == "basic" };
        all.into_iter().filter(is_wanted).take(CHALLENGES_MAX).collect()
    }

    /// The value of a parameter.
    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| &value[..])
    }

    /// Takes the `nextnonce` of an `Authentication-Info` header.
    pub(super) fn renew(&mut self, info: &str) {
        if let Some(nonce) = Self::read(&format!("info {info}"))[0].value("nextnonce") {
            self.parameters.retain(|(name, _)| !name.eq_ignore_ascii_case("nonce"));
            self.parameters.push(("nonce".to_owned(), nonce.to_owned()));
            self.count = 0;
        }
    }

    /// The value of `Authorization` for a request without a body. `own_nonce` is random, and the same for one challenge.
    pub(super) fn answer(
        &mut self,
        (user, password): (&str, &str),
        method: &str,
        url: &str,
        own_nonce: &str,
    ) -> String {
        let Some((hash, is_session)) = self.hash().filter(|_| self.scheme == "digest") else {
            return format!("Basic {}", BASE64.encode(format!("{user}:{password}").as_bytes()));
        };
        self.count = self.count.wrapping_add(1);
        let [realm, nonce, offered] = ["realm", "nonce", "qop"].map(|name| self.value(name).unwrap_or_default());
        let is_offered = |qop: &&str| offered.split(',').any(|one| one.trim().eq_ignore_ascii_case(qop));
        let (qop, count) = (["auth", "auth-int"].into_iter().find(is_offered), format!("{:08x}", self.count));
        let mut secret = hash(&format!("{user}:{realm}:{password}"));
        if is_session {
            secret = hash(&format!("{secret}:{nonce}:{own_nonce}"));
        }
        let body = if qop == Some("auth-int") { format!(":{}", hash("")) } else { String::new() };
        let middle = qop.map(|qop| format!("{count}:{own_nonce}:{qop}:")).unwrap_or_default();
        let response = hash(&format!("{secret}:{nonce}:{middle}{}", hash(&format!("{method}:{url}{body}"))));
        let hides_user = self.value("userhash").is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let user = if hides_user { hash(&format!("{user}:{realm}")) } else { user.to_owned() };
        let quoted =
            [("username", &user[..]), ("realm", realm), ("nonce", nonce), ("uri", url), ("response", &response)];
        let quoted = (quoted.into_iter().chain(self.value("opaque").map(|opaque| ("opaque", opaque))))
            .chain((qop.is_some() || is_session).then_some(("cnonce", own_nonce)));
        let escaped = |text: &str| text.replace(char::is_control, "").replace('\\', "\\\\").replace('"', "\\\"");
        let mut fields: Vec<String> = quoted.map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect();
        fields.extend(self.value("algorithm").map(|name| format!("algorithm={name}")));
        fields.extend(qop.map(|qop| format!("qop={qop}, nc={count}")));
        fields.extend(hides_user.then(|| "userhash=true".to_owned()));
        format!("Digest {}", fields.join(", "))
    }

    /// The hash function, and whether the algorithm is a `-sess` variant. `None` if it is unknown.
    fn hash(&self) -> Option<(Hash, bool)> {
        let name = self.value("algorithm").unwrap_or("MD5").to_ascii_lowercase().replace(['-', '/'], "");
        let hash: Hash = match name.strip_suffix("sess").unwrap_or(&name) {
            "md5" => |text| HEXLOWER.encode(&<md5::Md5 as md5::Digest>::digest(text)),
            "sha256" => |text| HEXLOWER.encode(&<sha2::Sha256 as sha2::Digest>::digest(text)),
            "sha512256" => |text| HEXLOWER.encode(&<sha2::Sha512_256 as sha2::Digest>::digest(text)),
            _ => return None,
        };
        Some((hash, name.ends_with("sess")))
    }
}

type Hash = fn(&str) -> String;

/// Splits off a value, which is in quotes or ends at a comma or space.
fn split_value(text: &str) -> (String, &str) {
    let Some(quoted) = text.strip_prefix('"') else {
        let (value, rest) = text.split_at(text.find([',', ' ']).unwrap_or(text.len()));
        return (value.to_owned(), rest);
    };
    let (mut letters, mut value) = (quoted.chars(), String::new());
    while let Some(letter) = letters.next().filter(|letter| *letter != '"') {
        value.extend(if letter == '\\' { letters.next() } else { Some(letter) });
    }
    (value, letters.as_str())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn answer(header: &str) -> Challenge {
        let mut challenge = Challenge::choose([header].into_iter()).remove(0);
        Challenge::read(&challenge.answer(("admin", "secret"), "PLAY", "rtsp://c/s", "own")).remove(0)
    }

    /// The example of RFC 7617.
    #[test]
    fn basic_is_answered() {
        let answer = Challenge::read("Basic realm=r").remove(0).answer(("Aladdin", "open sesame"), "PLAY", "*", "own");
        assert_eq!(answer, "Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==");
    }

    /// The expected responses were computed with Python's `hashlib`.
    #[test]
    fn every_form_of_digest_is_answered() {
        for (rest, response) in [
            ("stale=false", "74fd9968715819c6"),
            ("qop=\"auth-int, auth\"", "ae1308bb6c7fd355"),
            ("algorithm=md5-sess, qop=auth", "68f9538b19b12a4d"),
            ("algorithm=\"SHA-256\"", "b64025b1f4debc19"),
            ("algorithm=SHA-256-sess", "9dfdac1d215924f3"),
            ("algorithm=SHA-512-256, qop=auth-int", "1044c90fec1b2413"),
        ] {
            let answer = answer(&format!("Basic realm=\"x\", digest realm = \"Tür, \\\"1\\\"\",nonce=n/1==, {rest}"));
            assert_eq!(answer.value("response").map(|found| &found[..16]), Some(response), "{rest}");
            assert_eq!(answer.value("algorithm").is_some(), rest.contains("algorithm"), "{rest}");
            assert_eq!(answer.value("realm"), Some("Tür, \"1\""));
        }
    }

    #[test]
    fn opaque_is_repeated_the_user_hidden_and_the_next_nonce_taken() {
        let answer = answer("Digest realm=r, nonce=n, opaque=\"o\", userhash=true");
        assert!(answer.value("opaque") == Some("o") && answer.value("username").is_some_and(|user| user.len() == 32));
        let mut challenge = Challenge::read("Digest realm=r, nonce=n, qop=auth").remove(0);
        let next = |challenge: &mut Challenge| challenge.answer(("a", "b"), "PLAY", "*", "own");
        assert!(next(&mut challenge).ends_with("nc=00000001") && next(&mut challenge).ends_with("nc=00000002"));
        challenge.renew("qop=auth, nextnonce=\"m\"");
        let renewed = next(&mut challenge);
        assert!(renewed.contains(" nonce=\"m\"") && renewed.ends_with("nc=00000001"), "{renewed}");
    }

    proptest! {
        #[test]
        fn any_challenge_is_answered_in_one_line(rest in "(realm|nonce|qop|algorithm|[ =,\"\\\\\r\né])*") {
            for mut challenge in Challenge::choose([&*format!("Digest {rest}")].into_iter()) {
                challenge.renew(&rest);
                prop_assert!(!challenge.answer(("a\r\n", "b"), "PLAY", "*", "own").contains(['\r', '\n']));
            }
        }
    }
}
