//! What S3 says of servers that refuse, fail, are slow, or are not trusted.

use std::sync::Arc;
use std::time::Duration;

use millrace_backup::{Bucket as _, BucketError};
use tokio::net::TcpSocket;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use super::mock::{Mock, QUICK, Reply, SECRET, bucket, error, response, settings, success};
use crate::BucketSettings;
use crate::cloud::Patience;

const IMPATIENT: Patience = Patience {
    silence: Duration::from_millis(50),
    ..QUICK
};

/// A server with TLS and a certificate for this name.
pub(super) async fn serve(name: &str) -> Mock {
    let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let config = config
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let config = config
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    let tls = Some(Arc::new(config).into());
    let mut mock = Mock::start(tls, Arc::new(|_, _| success(b"content"))).await;
    mock.settings.ca_pem = made.cert.pem();
    mock
}

/// Makes each of the five calls, which all have to fail for the reason.
async fn assert_all_fail(settings: &BucketSettings, reason: &str) -> BucketError {
    let bucket = bucket(settings, QUICK);
    let [first, others @ ..] = [
        bucket.put("a", vec!["x".into()]).await.unwrap_err(),
        bucket.get("a", None).await.unwrap_err(),
        bucket.list("a").await.unwrap_err(),
        bucket.directories("a").await.unwrap_err(),
        bucket.delete("a").await.unwrap_err(),
    ];
    for error in others.iter().chain([&first]) {
        assert!(error.to_string().contains(reason), "{error}");
        assert!(!format!("{error:?} {bucket:?}").contains(SECRET), "{error}");
    }
    first
}

#[tokio::test]
async fn each_wrong_setting_has_its_own_words_and_is_not_tried_again() {
    for (status, code, reason) in [
        (
            403,
            "SignatureDoesNotMatch",
            "the secret access key is wrong",
        ),
        (403, "InvalidAccessKeyId", "the access key id is not known"),
        (
            400,
            "ExpiredToken",
            "the session token is wrong or has expired",
        ),
        (403, "AccessDenied", "the credentials have no permission to"),
        (404, "NoSuchBucket", "the bucket backups does not exist"),
        (403, "RequestTimeTooSkewed", "the clocks"),
        (400, "Novel", "answers with status 400, Novel"),
        (404, "\u{1b}[2J", "does not answer like S3 (status 404)"),
    ] {
        let mock = Mock::new(move |_, _| error(status, code)).await;
        let error = assert_all_fail(&mock.settings, reason).await;
        assert!(matches!(error, BucketError::Refused(_)), "{error:?}");
        assert_eq!(mock.requests().len(), 5);
    }
}

#[tokio::test]
async fn the_right_region_is_named_and_no_redirect_is_followed() {
    let malformed = b"<Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region>";
    let moved = "x-amz-bucket-region: eu-west-1\r\nlocation: /elsewhere\r\n";
    for answer in [response(400, "", malformed), response(301, moved, b"")] {
        let mock = Mock::new(move |_, _| Reply::Whole(answer.clone())).await;
        assert_all_fail(
            &mock.settings,
            "is in the region eu-west-1, not in us-east-1",
        )
        .await;
        assert_eq!(mock.requests().len(), 5);
    }
}

#[tokio::test]
async fn a_closed_port_and_another_protocol_are_told_apart() {
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let settings = settings(&format!("http://{}", closed.local_addr().unwrap()));
    let error = assert_all_fail(&settings, "cannot be reached: connection refused").await;
    assert!(matches!(error, BucketError::Unavailable(_)), "{error:?}");

    let mut mock = Mock::new(|_, _| Reply::Whole(b"SSH-2.0\r\n\r\n".to_vec())).await;
    assert_all_fail(&mock.settings, "check that it is S3").await;
    mock.settings.endpoint = mock.settings.endpoint.replace("http:", "https:");
    assert_all_fail(&mock.settings, "does not complete a TLS handshake").await;
}

#[tokio::test]
async fn an_endpoint_is_trusted_only_with_its_ca_and_its_name() {
    let (mut right, other) = (serve("127.0.0.1").await, serve("other.test").await);
    assert_eq!(
        bucket(&right.settings, QUICK).get("a", None).await.unwrap(),
        "content"
    );
    assert_all_fail(
        &other.settings,
        "is not trusted: its certificate is for another name",
    )
    .await;
    right.settings.ca_pem.clone_from(&other.settings.ca_pem);
    assert_all_fail(
        &right.settings,
        "is not trusted: its certificate is from an unknown CA",
    )
    .await;
    assert_eq!((right.requests().len(), other.requests().len()), (1, 0));
}

#[tokio::test]
async fn a_bucket_that_has_worked_gets_more_attempts_than_a_new_one() {
    let mock = Mock::new(|_, before| match before {
        3 | 12 => success(b""),
        5 => Reply::Whole(Vec::new()),
        6 => error(400, "RequestTimeout"),
        _ => error(503, "SlowDown"),
    });
    let mock = mock.await;
    let bucket = bucket(&mock.settings, QUICK);
    let put = || bucket.put("a", vec!["x".into(), "y".into()]);
    let failed = put().await.unwrap_err().to_string();
    assert!(
        failed.starts_with("cannot write s3://backups/main/a: "),
        "{failed}"
    );
    assert_eq!(mock.requests().len(), 3);

    put().await.unwrap();
    put().await.unwrap();
    assert!(matches!(put().await, Err(BucketError::Unavailable(_))));
    assert_eq!(mock.requests().len(), 13 + 9);
    assert!(mock.requests().iter().all(|request| request.body == b"xy"));
}

#[tokio::test]
async fn an_answer_that_breaks_off_is_asked_for_again() {
    let mock = Mock::new(|_, before| {
        let whole = response(200, "", b"content");
        Reply::Whole(whole[..whole.len() - usize::from(before == 0)].to_vec())
    });
    let mock = mock.await;
    assert_eq!(
        bucket(&mock.settings, QUICK).get("a", None).await.unwrap(),
        "content"
    );
}

#[tokio::test]
async fn silence_before_or_within_an_answer_ends_the_call() {
    let whole = response(200, "", b"content");
    for length in [0, whole.len() - 1] {
        let start = whole[..length].to_vec();
        let mock = Mock::new(move |_, _| Reply::Stuck(start.clone())).await;
        let error = bucket(&mock.settings, IMPATIENT)
            .get("a", None)
            .await
            .unwrap_err();
        assert!(
            error.to_string().ends_with("does not answer in time"),
            "{error}"
        );
    }
}

/// The server shares the test's thread, so a busy machine delays both alike.
#[tokio::test]
async fn a_slow_transfer_may_take_longer_than_the_limit_for_silence() {
    let mock = Mock::new(|request, _| {
        let whole = response(200, "", &[7; 100]);
        match request.body.len() {
            0 => {
                let (head, body) = whole.split_at(whole.len() - 100);
                let pieces = [head].into_iter().chain(body.chunks(1)).map(<[u8]>::to_vec);
                Reply::Slow(pieces.collect(), Duration::from_millis(5))
            }
            _ => Reply::Slow(vec![whole], Duration::from_millis(600)),
        }
    });
    let mock = mock.await;
    let silence = Duration::from_millis(250);
    let bucket = bucket(&mock.settings, Patience { silence, ..QUICK });
    let large = vec![vec![0; 4 << 20].into()];
    let (down, up) = futures::join!(bucket.get("a", None), bucket.put("a", large));
    assert_eq!((down, up), (Ok(vec![7; 100].into()), Ok(())));
    assert_eq!(mock.requests().len(), 2);
}
