//! Verifies logins by SCRAM. A right proof gives the broker the client's key, which stands in for
//! the password from then on: each later call verifies it again, so the connection ends with the
//! password, like one that has sent it.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use millrace_crds::scram::ScramVerifier;

use super::passwords::date;
use super::{Access, Moment, SigningSecret};
use crate::principal::Principal;
use crate::scram::{ClientProof, ScramError, ScramExchange};
use crate::verifier::Unproven;

/// Beginning of a password that is the `ClientKey` of RFC 5802. No other password has a zero byte.
pub(super) const CLIENT_KEY: &[u8] = b"\0scram\0";
/// Each proof is checked against at least this many verifiers, so that the time does not tell
/// whether its name has none, one, or two while a password is being replaced.
const VERIFIERS_TRIED: usize = 2;

/// The result of a login by SCRAM. Not printable.
pub struct ScramLogin {
    /// What [`Access::identify_password`] takes for the name. After a wrong proof, it is refused.
    pub password: Vec<u8>,
    /// The last message of the broker; `None` if the proof is wrong.
    pub reply: Option<String>,
}

impl Access {
    /// Verifies the last message of a client. A wrong name cannot be told from a wrong password.
    ///
    /// # Errors
    /// If the message is malformed.
    pub fn verify_scram(
        &self,
        exchange: &ScramExchange,
        client_final: &[u8],
        now: Moment,
    ) -> Result<ScramLogin, ScramError> {
        let (hash, ClientProof { signed, proof }) = (exchange.hash, exchange.proof(client_final)?);
        let known = self.scram_verifiers(exchange.name(), now).into_iter();
        let mut verifiers: Vec<_> = known.map(|it| it.0).filter(|it| it.hash == hash).collect();
        // No digest is empty, so these fit no proof.
        let unknown = ScramVerifier {
            hash,
            stored_key: Vec::new(),
            server_key: Vec::new(),
        };
        verifiers.resize(verifiers.len().max(VERIFIERS_TRIED), unknown);
        let mut login = ScramLogin {
            password: CLIENT_KEY.to_vec(),
            reply: None,
        };
        for verifier in verifiers {
            let signature = hash.sign(&verifier.stored_key, &signed);
            let key: Vec<u8> = proof.iter().zip(signature).map(|(a, b)| a ^ b).collect();
            if self.is_client_key(&verifier, &key) {
                let signature = hash.sign(&verifier.server_key, &signed);
                login.password = [CLIENT_KEY, &key].concat();
                login.reply = Some(format!("v={}", STANDARD.encode(signature)));
            }
        }
        Ok(login)
    }

    /// Identifies the principal of a name and the key that its login has proven.
    pub(super) fn identify_client_key(
        &self,
        name: &str,
        key: &[u8],
        now: Moment,
    ) -> Result<Arc<Principal>, Unproven> {
        if key.is_empty() {
            return Err(Unproven::Unknown);
        }
        let mut known = self.scram_verifiers(name, now).into_iter();
        let found =
            known.find(|(it, _)| it.hash.bytes() == key.len() && self.is_client_key(it, key));
        found.map(|it| it.1).ok_or(Unproven::Unknown)
    }

    /// Compares in a time that tells nothing about the stored key.
    fn is_client_key(&self, verifier: &ScramVerifier, key: &[u8]) -> bool {
        let fingerprints = &self.0.fingerprints;
        fingerprints.of(&verifier.hash.digest(key)) == fingerprints.of(&verifier.stored_key)
    }

    /// The verifiers of a name. Those of a ServiceAccount's access key end with its keys for
    /// signatures, a week after the operator has last brought them.
    fn scram_verifiers(&self, name: &str, now: Moment) -> Vec<(ScramVerifier, Arc<Principal>)> {
        let mut known = self.policy().scram(name).to_vec();
        let today = date(now);
        if let Some(signer) = self.signer(name)
            && let SigningSecret::Daily(days) = &signer.secret
            && days.iter().any(|day| day.date == today)
        {
            let verifiers = signer.scram.iter().cloned();
            known.extend(verifiers.map(|it| (it, Arc::clone(&signer.principal))));
        }
        known
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use millrace_crds::access::{AccessFile, Author};
    use millrace_crds::listeners::ListenerKind;
    use millrace_crds::scram::{Salt, ScramHash};

    use super::*;
    use crate::{AccountKey, DayKey};

    fn access(file: &str) -> Access {
        let access = Access::open([7; 32], Instant::now());
        access.add_listener(ListenerKind::named("kafka").unwrap());
        let file = AccessFile::read(file, Author::Person).unwrap();
        access.replace(access.prepare(&file).0);
        access
    }

    /// Logs in as a client does, and checks the signature of the broker.
    fn log_in(access: &Access, hash: ScramHash, (name, password): (&str, &str)) -> ScramLogin {
        let bare = format!("n={name},r=x");
        let first = format!("n,,{bare}");
        let (exchange, reply) = ScramExchange::begin(hash, first.as_bytes(), [1; 24]).unwrap();
        let unproven = format!("c=biws,{}", reply.split(',').next().unwrap());
        let signed = format!("{bare},{reply},{unproven}");
        let salted = hash.salted(password.as_bytes(), Salt::of(name));
        let key = hash.sign(&salted, "Client Key");
        let signature = hash.sign(&hash.digest(&key), &signed);
        let proof: Vec<u8> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let last = format!("{unproven},p={}", STANDARD.encode(proof));
        let login = access.verify_scram(&exchange, last.as_bytes(), Moment::now());
        let login = login.unwrap();
        let expected = STANDARD.encode(hash.sign(&hash.sign(&salted, "Server Key"), &signed));
        assert!(login.reply.iter().all(|it| *it == format!("v={expected}")));
        login
    }

    #[test]
    fn a_proof_gives_the_user_or_key_of_its_name_and_no_other() {
        let access = access("users: [{name: ann, token: a, accessKey: {id: KEY, secret: k}}]");
        for (hash, name, password, is_right) in [
            (ScramHash::Sha256, "ann", "a", true),
            (ScramHash::Sha512, "KEY", "k", true),
            (ScramHash::Sha256, "ann", "k", false),
            (ScramHash::Sha256, "eve", "a", false),
        ] {
            let login = log_in(&access, hash, (name, password));
            assert_eq!(login.reply.is_some(), is_right, "{name} {password}");
            let user = |name| access.identify_password(name, &login.password, Moment::now());
            assert_eq!(user(name).is_ok_and(|it| it.user() == "ann"), is_right);
            assert_eq!(user("bob"), Err(Unproven::Unknown));
        }
    }

    #[test]
    fn a_login_by_an_access_key_lasts_as_long_as_its_password_and_its_days() {
        const ID: &str = "shop.partner";
        let (access, hash, now) = (access("{}"), ScramHash::Sha256, Moment::now());
        let verifier = |password: &str| ScramVerifier::new(hash, password.as_bytes(), Salt::of(ID));
        let (old, new) = (verifier("old"), verifier("new"));
        let bring = |scram: &[&ScramVerifier], date: String| {
            access.replace_account_keys(&[AccountKey {
                id: ID.to_owned(),
                namespace: "shop".to_owned(),
                service_account: "app".to_owned(),
                days: vec![DayKey { date, key: [0; 32] }],
                scram: scram.iter().copied().cloned().collect(),
            }]);
        };
        bring(&[&new, &old], date(now));
        let logins = ["old", "new"].map(|password| log_in(&access, hash, (ID, password)));
        let count = |it: &ScramLogin| access.identify_password(ID, &it.password, now).is_ok();
        assert_eq!(logins.each_ref().map(count), [true, true]);

        bring(&[&new], date(now));
        assert_eq!(logins.each_ref().map(count), [false, true]);

        bring(&[&new], "20120215".to_owned());
        assert_eq!(logins.each_ref().map(count), [false, false]);
    }
}
