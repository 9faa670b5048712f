//! Derives the verifiers for SCRAM of access keys, and remembers them. One takes milliseconds, and
//! a cluster gets up to 4000 of them every minute.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kube::runtime::reflector::Store;
use millrace_crds::scram::ScramVerifier;

use super::secret::{KeyVerdict, passwords};

/// The verifiers of the Secrets with access keys, by uid.
#[derive(Default)]
pub(crate) struct Verifiers(Mutex<HashMap<String, Derived>>);

/// The verifiers of one Secret.
struct Derived {
    /// The passwords behind the verifiers. The watch cache has them, too.
    passwords: Vec<Vec<u8>>,
    verifiers: Vec<ScramVerifier>,
}

impl Verifiers {
    /// Adds the verifiers to the keys that are usable, and forgets those of deleted Secrets.
    pub(crate) async fn add_to(&self, verdicts: &mut [KeyVerdict], secrets: &Store<Secret>) {
        for (secret, key) in verdicts {
            if let Ok(key) = key {
                key.scram = self.of(secret, &key.id).await;
            }
        }
        let uids: HashSet<String> = secrets.state().iter().filter_map(|it| it.uid()).collect();
        self.known().retain(|uid, _| uids.contains(uid));
    }

    async fn of(&self, secret: &Secret, id: &str) -> Vec<ScramVerifier> {
        let uid = secret.uid().unwrap_or_default();
        let passwords = passwords(secret).unwrap_or_default().into_iter();
        let passwords: Vec<Vec<u8>> = passwords.map(<[u8]>::to_vec).collect();
        if let Some(known) = self
            .known()
            .get(&uid)
            .filter(|it| it.passwords == passwords)
        {
            return known.verifiers.clone();
        }
        let id = id.to_owned();
        let derive = move || {
            let all = passwords.iter().flat_map(|it| ScramVerifier::all(&id, it));
            let verifiers = all.collect();
            Derived {
                passwords,
                verifiers,
            }
        };
        // The task fails only while the operator stops.
        let Ok(derived) = tokio::task::spawn_blocking(derive).await else {
            return Vec::new();
        };
        let verifiers = derived.verifiers.clone();
        self.known().insert(uid, derived);
        verifiers
    }

    fn known(&self) -> MutexGuard<'_, HashMap<String, Derived>> {
        // Entries are only replaced as a whole, so a panic cannot damage them.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
