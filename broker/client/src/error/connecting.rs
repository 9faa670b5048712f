//! Explains why a connection could not be opened. For problems with TLS, the text names the remedy.

use std::error::Error;
use std::io;

use tokio_rustls::rustls::{self, CertificateError, InvalidMessage};
use tonic::ConnectError;

/// The cause of a failed attempt to connect; `None` if `error` is about something else.
pub(super) fn cause(error: Option<&(dyn Error + 'static)>) -> Option<String> {
    let causes = || std::iter::successors(error, |error| (**error).source());
    if !causes().any(|error| error.is::<ConnectError>()) {
        return None;
    }
    let tls = causes().find_map(tls);
    tls.or_else(|| Some(format!("nobody answers: {}", causes().last()?)))
}

/// Explains the error if TLS caused it.
fn tls(error: &(dyn Error + 'static)) -> Option<String> {
    // The `source` of an I/O error skips the error that it wraps.
    let inside = error
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref);
    let error = inside
        .and_then(|inside| inside.downcast_ref::<rustls::Error>())
        .or_else(|| error.downcast_ref())?;
    let text = match error {
        // This error means that a trusted authority has the same name as the one that signed the
        // certificate, but another key.
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "the server's certificate is self-signed or from an authority that is not trusted \
             here; give that certificate, or the authority's, as TLS authorities"
            .to_owned(),
        // rustls keeps the type of this error private, so its text is compared.
        rustls::Error::InvalidCertificate(CertificateError::Other(other))
            if format!("{other:?}").contains("CaUsedAsEndEntity") =>
        {
            "the server's certificate is self-signed and marked as a CA's; it needs one \
             with the basic constraint CA:FALSE"
                .to_owned()
        }
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the server does not speak TLS; use http://, or give it a certificate".to_owned()
        }
        error => format!("no TLS connection: {error}"),
    };
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(error: rustls::Error) -> String {
        tls(&io::Error::new(io::ErrorKind::InvalidData, error)).expect("a word about TLS")
    }

    #[test]
    fn a_certificate_that_is_not_trusted_is_told_with_its_remedy() {
        let unknown = told(CertificateError::UnknownIssuer.into());
        assert!(unknown.contains("as TLS authorities"), "{unknown}");
        let expired = told(CertificateError::Expired.into());
        assert!(
            expired.contains("expired") || expired.contains("Expired"),
            "{expired}"
        );
        assert_eq!(tls(&io::Error::other("refused")), None);
    }
}
