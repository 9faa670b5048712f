//! The messages of a login by SCRAM (RFC 5802), as Kafka's clients write them: without channel
//! binding. This module knows no user; the first reply depends on the name alone.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use millrace_crds::scram::{ITERATIONS, Salt, ScramHash};

/// Upper bound for a message: several times the longest name with its nonce and proof.
const MESSAGE_BYTES_MAX: usize = 4_096;

/// Why a message of a client is refused. No text has anything of the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    /// The message is too long, or is not UTF-8.
    #[error("a SCRAM message is a text of at most {MESSAGE_BYTES_MAX} bytes")]
    Text,
    /// The named part is missing or wrong.
    #[error("the SCRAM message has no valid {0}")]
    Part(&'static str),
    /// The client asks for something that the broker does not offer.
    #[error("SCRAM with {0} is not supported")]
    Unsupported(&'static str),
}

/// A login between the first reply of the broker and the last message of the client.
#[derive(Clone, Debug)]
pub struct ScramExchange {
    pub(crate) hash: ScramHash,
    name: String,
    /// The GS2 header in base64, which the last message repeats.
    binding: String,
    /// The nonces of client and broker.
    nonce: String,
    /// The first message of the client without its header, and the reply.
    transcript: String,
}

/// The last message of a client. Not printable.
pub(crate) struct ClientProof {
    /// `AuthMessage` of the RFC, which both sides sign.
    pub(crate) signed: String,
    pub(crate) proof: Vec<u8>,
}

impl ScramExchange {
    /// Reads the first message of a client, and returns the reply. `random` is new for each login.
    ///
    /// # Errors
    /// If the message is malformed, or asks for what is not offered.
    pub fn begin(
        hash: ScramHash,
        client_first: &[u8],
        random: [u8; 24],
    ) -> Result<(Self, String), ScramError> {
        let message = text(client_first)?;
        let mut parts = message.splitn(3, ',');
        let (Some(flag), Some(acting_as), Some(bare)) = (parts.next(), parts.next(), parts.next())
        else {
            return Err(ScramError::Part("header"));
        };
        match flag {
            "n" | "y" => {}
            _ if flag.starts_with("p=") => return Err(ScramError::Unsupported("channel binding")),
            _ => return Err(ScramError::Part("header")),
        }
        let mut fields = bare.split(',');
        let escaped = fields.next().and_then(|it| it.strip_prefix("n="));
        let name = escaped.and_then(unescaped);
        let name = name.ok_or(ScramError::Part("user name"))?;
        if !acting_as.is_empty() && acting_as.strip_prefix("a=") != escaped {
            return Err(ScramError::Unsupported("the identity of another user"));
        }
        let nonce = fields.next().and_then(|it| it.strip_prefix("r="));
        let nonce = nonce.filter(|it| !it.is_empty() && it.bytes().all(|it| it.is_ascii_graphic()));
        let nonce = nonce.ok_or(ScramError::Part("nonce"))?;
        if fields.any(|extension| extension == "tokenauth=true") {
            return Err(ScramError::Unsupported("delegation tokens"));
        }
        let nonce = format!("{nonce}{}", STANDARD.encode(random));
        let salt = STANDARD.encode(Salt::of(&name).0);
        let reply = format!("r={nonce},s={salt},i={ITERATIONS}");
        let exchange = Self {
            hash,
            name,
            binding: STANDARD.encode(format!("{flag},{acting_as},")),
            nonce,
            transcript: format!("{bare},{reply}"),
        };
        Ok((exchange, reply))
    }

    /// The name that the client has given.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Reads the last message of the client.
    pub(crate) fn proof(&self, client_final: &[u8]) -> Result<ClientProof, ScramError> {
        let parts = text(client_final)?.rsplit_once(",p=");
        let (unproven, proof) = parts.ok_or(ScramError::Part("proof"))?;
        let mut fields = unproven.split(',');
        if fields.next().and_then(|it| it.strip_prefix("c=")) != Some(&self.binding) {
            return Err(ScramError::Part("channel binding"));
        }
        // Before 2.6.1, librdkafka writes its own nonce once more in front. Kafka accepts that.
        let nonce = fields.next().and_then(|it| it.strip_prefix("r="));
        if !nonce.is_some_and(|nonce| nonce.ends_with(&self.nonce)) {
            return Err(ScramError::Part("nonce"));
        }
        let proof = STANDARD.decode(proof).ok();
        let proof = proof.filter(|proof| proof.len() == self.hash.bytes());
        Ok(ClientProof {
            signed: format!("{},{unproven}", self.transcript),
            proof: proof.ok_or(ScramError::Part("proof"))?,
        })
    }
}

fn text(message: &[u8]) -> Result<&str, ScramError> {
    let text = std::str::from_utf8(message).ok();
    text.filter(|text| text.len() <= MESSAGE_BYTES_MAX)
        .ok_or(ScramError::Text)
}

/// Decodes a name, in which `=2C` is a comma and `=3D` an equals sign.
fn unescaped(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut plain = parts.next()?.to_owned();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        plain.push(match code {
            "2C" => ',',
            "3D" => '=',
            _ => return None,
        });
        plain.push_str(rest);
    }
    (!plain.is_empty()).then_some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(message: &str) -> Result<(ScramExchange, String), ScramError> {
        ScramExchange::begin(ScramHash::Sha256, message.as_bytes(), [0; 24])
    }

    #[test]
    fn a_first_message_names_its_user_or_says_what_is_wrong() {
        use ScramError::{Part, Text, Unsupported};
        let long = format!("n,,n=a,r={}", "x".repeat(MESSAGE_BYTES_MAX));
        for (message, expected) in [
            ("n,,n=ann,r=x", Ok("ann")),
            ("y,a=a=2Cb=3D,n=a=2Cb=3D,r=x,more=1", Ok("a,b=")),
            ("", Err(Part("header"))),
            ("x,,n=ann,r=x", Err(Part("header"))),
            ("p=tls,,n=ann,r=x", Err(Unsupported("channel binding"))),
            ("n,,m=must,n=ann,r=x", Err(Part("user name"))),
            ("n,,n=,r=x", Err(Part("user name"))),
            ("n,,n=a=2ö,r=x", Err(Part("user name"))),
            ("n,,n=ann,r=", Err(Part("nonce"))),
            (
                "n,a=bob,n=ann,r=x",
                Err(Unsupported("the identity of another user")),
            ),
            (
                "n,,n=ann,r=x,tokenauth=true",
                Err(Unsupported("delegation tokens")),
            ),
            (&long, Err(Text)),
        ] {
            let name = begin(message).map(|(exchange, _)| exchange.name);
            assert_eq!(name, expected.map(str::to_owned), "{message}");
        }
    }

    #[test]
    fn a_last_message_repeats_the_header_and_the_nonce() {
        let (exchange, _) = begin("n,,n=ann,r=x").unwrap();
        let (nonce, proof) = (&exchange.nonce, STANDARD.encode([1; 32]));
        for (message, wrong) in [
            (format!("c=biws,r={nonce},p={proof}"), None),
            (format!("c=biws,r=x{nonce},p={proof}"), None),
            (format!("c=biws,r=x,p={proof}"), Some("nonce")),
            (
                format!("c=eSws,r={nonce},p={proof}"),
                Some("channel binding"),
            ),
            (format!("c=biws,r={nonce},p=AAAA"), Some("proof")),
            (format!("c=biws,r={nonce}"), Some("proof")),
        ] {
            let found = exchange.proof(message.as_bytes()).err();
            assert_eq!(found, wrong.map(ScramError::Part), "{message}");
        }
    }

    /// The example of RFC 7677.
    #[test]
    fn the_keys_are_those_of_the_standard() {
        let hash = ScramHash::Sha256;
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let keys = crate::ScramVerifier::new(hash, b"pencil", Salt(salt.try_into().unwrap()));
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let signed = format!(
            "n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,\
             c=biws,r={nonce}"
        );
        assert_eq!(
            STANDARD.encode(hash.sign(&keys.server_key, &signed)),
            "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
    }
}
