//! The token by which a client proves its identity. Kubernetes mounts it as a file and replaces it
//! before it ends, so the file is read again for new calls, and long streams are opened anew in
//! time.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use tokio::time::{Instant, sleep_until};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

/// Environment variable with the path of the token file.
const VARIABLE: &str = "MILLRACE_TOKEN_FILE";
/// Token file in pods that mount a token for Millrace.
const DEFAULT_PATH: &str = "/var/run/secrets/millrace.dev/token";
/// The file is read again after this time.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// Streams are opened anew at a random moment of this part of the token's life, in percent, so that
/// clients that started together do not return together.
const RENEWED_FROM_PERCENT: u32 = 80;
const RENEWED_WITHIN_PERCENT: u32 = 15;

/// The token file that a client uses if its options name none: that of the environment, or that of
/// the pod if it exists.
pub(crate) fn file_default() -> Option<PathBuf> {
    let named = std::env::var_os(VARIABLE).filter(|path| !path.is_empty());
    let mounted = || Some(PathBuf::from(DEFAULT_PATH)).filter(|path| path.exists());
    named.map(PathBuf::from).or_else(mounted)
}

/// Adds the token to calls that have no `authorization` yet.
#[derive(Clone, Default)]
pub(crate) struct TokenFile(Option<Arc<Known>>);

struct Known {
    path: PathBuf,
    read: Mutex<Option<(Instant, Token)>>,
}

#[derive(Clone)]
struct Token {
    authorization: MetadataValue<Ascii>,
    /// When streams with this token are opened anew; `None` if the token has no end.
    renew_at: Option<Instant>,
}

impl fmt::Debug for TokenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.0.as_ref().map(|known| &known.path);
        f.debug_tuple("TokenFile").field(&path).finish()
    }
}

impl TokenFile {
    pub(crate) fn new(path: Option<&Path>) -> Self {
        Self(path.map(|path| {
            Arc::new(Known {
                path: path.to_owned(),
                read: Mutex::default(),
            })
        }))
    }

    /// Resolves when a stream that is opened now has to be opened anew, because its token will end.
    pub(crate) fn renewal(&self) -> impl Future<Output = ()> + Send + use<> {
        let token = self
            .0
            .as_ref()
            .and_then(|known| known.token(Instant::now()).ok());
        let renew_at = token.and_then(|token| token.renew_at);
        async move {
            match renew_at {
                Some(at) => sleep_until(at).await,
                None => std::future::pending().await,
            }
        }
    }
}

impl Known {
    /// The current token. If the file cannot be read, the last token is used until it ends.
    fn token(&self, now: Instant) -> Result<Token, Status> {
        // The value is only replaced as a whole, so a panic cannot damage it.
        let mut read = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((at, token)) = &*read
            && now.saturating_duration_since(*at) < KEPT_FOR
        {
            return Ok(token.clone());
        }
        let token = match (std::fs::read_to_string(&self.path), &*read) {
            (Ok(text), _) => Token::new(text.trim(), SystemTime::now()).map_err(|()| {
                let path = self.path.display();
                Status::unauthenticated(format!("token file {path} holds no token"))
            })?,
            (Err(_), Some((_, token))) => token.clone(),
            (Err(error), None) => {
                let text = format!("cannot read token file {}: {error}", self.path.display());
                return Err(Status::unauthenticated(text));
            }
        };
        *read = Some((now, token.clone()));
        Ok(token)
    }
}

impl Token {
    fn new(text: &str, now: SystemTime) -> Result<Self, ()> {
        if text.is_empty() {
            return Err(());
        }
        // As bytes, since a header from a string must be ASCII.
        let value = format!("Bearer {text}").into_bytes();
        let mut authorization = MetadataValue::<Ascii>::try_from(value).map_err(|_| ())?;
        authorization.set_sensitive(true);
        let renew_at = ends(text).map(|end| {
            let end = SystemTime::UNIX_EPOCH + Duration::from_secs(end);
            let left = end.duration_since(now).unwrap_or_default();
            let random = getrandom::u32().unwrap_or(0) % (RENEWED_WITHIN_PERCENT + 1);
            // A token that should have been replaced already is tried until it is refused.
            let percent = RENEWED_FROM_PERCENT + random;
            Instant::now() + (left * percent / 100).max(Duration::from_secs(10))
        });
        Ok(Self {
            authorization,
            renew_at,
        })
    }
}

/// The end of a JSON Web Token, in seconds since 1970. `None` for other tokens.
fn ends(token: &str) -> Option<u64> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims = String::from_utf8(claims).ok()?;
    let (_, rest) = claims.split_once("\"exp\"")?;
    let rest = rest.trim_start().strip_prefix(':')?.trim_start();
    let digits = rest.find(|c: char| !c.is_ascii_digit());
    rest[..digits.unwrap_or(rest.len())].parse().ok()
}

impl Interceptor for TokenFile {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(known) = &self.0
            && !request.metadata().contains_key("authorization")
        {
            let token = known.token(Instant::now())?;
            let metadata = request.metadata_mut();
            metadata.insert("authorization", token.authorization);
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_token_is_used_from_the_next_connection_on() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let tokens = TokenFile::new(Some(&path));
        let known = tokens.0.unwrap();
        let start = Instant::now();
        assert!(known.token(start).is_err());
        let at = |seconds| {
            known
                .token(start + KEPT_FOR * seconds)
                .unwrap()
                .authorization
        };
        std::fs::write(&path, "first\n").unwrap();
        assert_eq!(at(1), "Bearer first");
        std::fs::write(&path, "second\n").unwrap();
        assert_eq!(at(2), "Bearer second");
        std::fs::remove_file(&path).unwrap();
        assert_eq!(at(3), "Bearer second");
    }

    #[test]
    fn a_call_with_a_token_of_its_own_keeps_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        std::fs::write(&path, "mine").unwrap();
        let shown = |tokens: &mut TokenFile, own: Option<&'static str>| {
            let mut request = Request::new(());
            if let Some(own) = own {
                let metadata = request.metadata_mut();
                metadata.insert("authorization", MetadataValue::from_static(own));
            }
            let request = tokens.call(request).unwrap();
            request.metadata().get("authorization").cloned()
        };
        let mut tokens = TokenFile::new(Some(&path));
        assert_eq!(shown(&mut tokens, None).unwrap(), "Bearer mine");
        assert_eq!(
            shown(&mut tokens, Some("Bearer control")).unwrap(),
            "Bearer control"
        );
        assert!(shown(&mut TokenFile::default(), None).is_none());
    }

    #[test]
    fn streams_are_opened_anew_in_the_last_fifth_of_a_tokens_life() {
        let claims = URL_SAFE_NO_PAD.encode(r#"{"aud":["a"], "exp": 4600,"iat":1000}"#);
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000);
        let token = Token::new(&format!("x.{claims}.y"), now).unwrap();
        let after = token.renew_at.unwrap().duration_since(Instant::now());
        assert!((2_879..=3_420).contains(&after.as_secs()), "{after:?}");
        assert!(Token::new("secret", now).unwrap().renew_at.is_none());
        assert!(Token::new("", now).is_err());
    }

    #[test]
    fn a_token_need_not_be_ascii() {
        let token = Token::new("grün", SystemTime::now()).unwrap();
        let sent = token.authorization.as_encoded_bytes();
        assert_eq!(sent, "Bearer grün".as_bytes());
    }
}
