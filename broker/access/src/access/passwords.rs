//! Logins by name and password, for protocols that have no place for a token alone.

use std::sync::Arc;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use super::scram_logins::CLIENT_KEY;
use super::{Access, Moment, Signer, SigningSecret, lock};
use crate::principal::{Principal, Proof};
use crate::verifier::Unproven;

impl Access {
    /// Identifies the principal of a name and a password. These are the id and the secret of an
    /// access key, the name and the token of a user in the access file, or any name and the token
    /// of a ServiceAccount. Like [`Access::identify`], does not check whether a token has expired.
    ///
    /// # Errors
    /// The reason why they prove nothing. A wrong name cannot be told from a wrong password.
    pub fn identify_password(
        &self,
        name: &str,
        password: &[u8],
        now: Moment,
    ) -> Result<Arc<Principal>, Unproven> {
        if let Some(client_key) = password.strip_prefix(CLIENT_KEY) {
            return self.identify_client_key(name, client_key, now);
        }
        if let Some(signer) = self.signer(name)
            && self.is_secret_of(&signer, password, now)
        {
            return Ok(signer.principal);
        }
        let principal = self.identify(password, now)?;
        match principal.proof != Proof::UserToken || principal.user() == name {
            true => Ok(principal),
            false => Err(Unproven::Unknown),
        }
    }

    /// The id `NAMESPACE.SECRET` of a ServiceAccount's access key, for a client that names only
    /// the Secret. The password chooses among Secrets of that name; if several have it, none is
    /// chosen. Searches all keys.
    #[must_use]
    pub fn full_key_id(&self, secret_name: &str, password: &[u8], now: Moment) -> Option<String> {
        let is_named = |id: &str| id.split_once('.').is_some_and(|it| it.1 == secret_name);
        let named: Vec<(String, Signer)> = {
            let keys = lock(&self.0.account_keys);
            let named = keys.as_ref()?.iter().filter(|(id, _)| is_named(id));
            named.map(|(id, it)| (id.clone(), it.clone())).collect()
        };
        let fits = |(_, signer): &(String, Signer)| self.is_secret_of(signer, password, now);
        let mut fitting = named.into_iter().filter(fits);
        let (id, _) = fitting.next()?;
        fitting.next().is_none().then_some(id)
    }

    /// Compares in a time that tells nothing about the secret.
    fn is_secret_of(&self, signer: &Signer, password: &[u8], now: Moment) -> bool {
        let fingerprint = |secret| self.0.fingerprints.of(secret);
        match &signer.secret {
            _ if password.is_empty() => false,
            SigningSecret::Whole(secret) => {
                fingerprint(secret.reveal().as_bytes()) == fingerprint(password)
            }
            // Brokers know only keys that are derived from the secret, so they derive today's.
            SigningSecret::Daily(days) => {
                let today = date(now);
                let Ok(mac) = Hmac::<Sha256>::new_from_slice(&[b"AWS4", password].concat()) else {
                    return false;
                };
                let mac = mac.chain_update(&today);
                let mut keys = days.iter().filter(|day| day.date == today);
                keys.any(|day| mac.clone().verify_slice(&day.key).is_ok())
            }
        }
    }

    /// False if the access key that has proven a principal was removed since.
    pub(super) fn has_key_of(&self, principal: &Principal) -> bool {
        match &principal.token_id {
            Some(id) => self.signer(id).is_some(),
            None => self.policy().signers.contains(&principal.subject),
        }
    }
}

/// The day in UTC, as `YYYYMMDD`.
pub(super) fn date(now: Moment) -> String {
    let time = jiff::Timestamp::from_second(now.wall.cast_signed()).unwrap_or_default();
    time.strftime("%Y%m%d").to_string()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use millrace_crds::access::{AccessFile, Author};

    use super::*;
    use crate::{AccountKey, DayKey};

    const USERS: &str = "
users:
- {name: ann, token: of-ann}
- {name: bob, accessKey: {id: BOB, secret: of-bob}}
";

    /// Noon of 15 February 2012.
    fn noon() -> Moment {
        let (clock, wall) = (Instant::now(), 1_329_307_200);
        Moment { clock, wall }
    }

    fn key(namespace: &str, date: &str, password: &str) -> AccountKey {
        let mac = Hmac::<Sha256>::new_from_slice(format!("AWS4{password}").as_bytes()).unwrap();
        let key = mac.chain_update(date).finalize().into_bytes().into();
        let date = date.to_owned();
        AccountKey {
            id: format!("{namespace}.partner"),
            namespace: namespace.to_owned(),
            service_account: "app".to_owned(),
            days: vec![DayKey { date, key }],
            scram: Vec::new(),
        }
    }

    fn using(access: &Access, file: &str) {
        let file = AccessFile::read(file, Author::Person).unwrap();
        access.replace(access.prepare(&file).0);
    }

    fn access() -> Access {
        let access = Access::open([7; 32], Instant::now());
        using(&access, USERS);
        access.replace_account_keys(&[
            key("shop", "20120215", "of-shop"),
            key("bank", "20120215", "shared"),
            key("post", "20120215", "shared"),
            key("past", "20120214", "of-past"),
        ]);
        access
    }

    #[test]
    fn a_password_proves_the_user_or_key_of_its_name_and_no_other() {
        let access = access();
        for (name, password, user) in [
            ("ann", "of-ann", Some("ann")),
            ("bob", "of-ann", None),
            ("", "of-ann", None),
            ("BOB", "of-bob", Some("bob")),
            ("BOB", "of-bo", None),
            ("BOB", "", None),
            ("ann", "of-bob", None),
            (
                "shop.partner",
                "of-shop",
                Some("system:serviceaccount:shop:app"),
            ),
            ("bank.partner", "of-shop", None),
            ("past.partner", "of-past", None),
        ] {
            let found = access.identify_password(name, password.as_bytes(), noon());
            let found = found.as_ref().map(|principal| principal.user());
            assert_eq!(found, user.ok_or(&Unproven::Unknown), "{name} {password}");
        }
    }

    #[test]
    fn the_password_chooses_among_secrets_of_one_name() {
        let access = access();
        let id = |password: &str| access.full_key_id("partner", password.as_bytes(), noon());
        assert_eq!(id("of-shop").as_deref(), Some("shop.partner"));
        assert_eq!(id("shared"), None);
        assert_eq!(id("wrong"), None);
    }

    #[test]
    fn a_principal_ends_with_its_access_key() {
        let access = access();
        let signers = ["BOB", "shop.partner"].map(|id| access.signer(id).unwrap().principal);
        let states = || signers.each_ref().map(|it| access.is_over(it, noon()));
        using(&access, USERS);
        assert_eq!(states(), [Ok(()), Ok(())]);
        using(&access, "users: [{name: bob, token: of-bob}]");
        access.replace_account_keys(&[]);
        assert_eq!(states(), [Err(Unproven::Withdrawn); 2]);
        let refusal = crate::unproven(Unproven::Withdrawn, &["ours".to_owned()]);
        assert!(!refusal.message.contains("token"), "{refusal:?}");
    }
}
