//! Tests signatures that botocore made, unchanged and with changes.

use hyper::Request;

use super::*;

/// Path, headers and body of a request.
type Signed = (
    &'static str,
    &'static [(&'static str, &'static str)],
    &'static str,
);

/// Requests that botocore 1.45 signed.
const SIGNED: [Signed; 2] = [
    (
        "/",
        &[
            ("content-type", "application/x-amz-json-1.0"),
            ("x-amz-target", "AmazonSQS.GetQueueUrl"),
            ("user-agent", "a   b"),
            (
                "authorization",
                "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20261221/eu-west-1/sqs/aws4_request, \
                 SignedHeaders=content-type;host;x-amz-date;x-amz-target, \
                 Signature=c700fe5a6b5608f4aab6751697e106bf8dd9df40b48d1400568aeeeb7f893199",
            ),
        ],
        r#"{"QueueName":"orders"}"#,
    ),
    (
        "/shop/o%20rders?b=2&a=1%2F",
        &[
            (
                "content-type",
                "application/x-www-form-urlencoded; charset=utf-8",
            ),
            ("x-spaced", "  a   b  "),
            (
                "authorization",
                "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20261221/eu-west-1/sqs/aws4_request, \
                 SignedHeaders=content-type;host;x-amz-date;x-spaced, \
                 Signature=8e6973416c5966e1c7589be825ad5eb25b77ad8050f3ec5256daba2c2af443b1",
            ),
        ],
        "Action=ListQueues",
    ),
];

const SECRET: &str = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";

fn head(path: &str, headers: &[(&str, &str)]) -> request::Parts {
    let mut request = Request::post(path)
        .header("host", "127.0.0.1:9324")
        .header("x-amz-date", "20261221T125715Z");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(()).unwrap().into_parts().0
}

fn verify(head: &request::Parts, body: &str, secret: &str, at: &str) -> Result<(), Shape> {
    let signature = Signature::of(&head.headers).unwrap();
    let now = instant(at).unwrap();
    let verified = signature.verify(secret, (head, Payload::Bytes(body.as_bytes())), now);
    verified.map_err(|fault| fault.shape)
}

#[test]
fn what_an_sdk_signs_is_accepted_and_nothing_else() {
    let now = "20261221T130000Z";
    for (path, headers, body) in SIGNED {
        let signed = head(path, headers);
        let signature = Signature::of(&signed.headers).unwrap();
        assert_eq!(
            (signature.key, signature.region),
            ("AKIDEXAMPLE", "eu-west-1")
        );
        assert_eq!(verify(&signed, body, SECRET, now), Ok(()));

        let wrong = Err(Shape::SignatureDoesNotMatch);
        assert_eq!(verify(&signed, "other", SECRET, now), wrong);
        assert_eq!(verify(&signed, body, "other", now), wrong);
        assert_eq!(verify(&head("/x", headers), body, SECRET, now), wrong);
        let mut changed = signed.clone();
        changed
            .headers
            .insert("content-type", "text/plain".parse().unwrap());
        assert_eq!(verify(&changed, body, SECRET, now), wrong);
        let mut unsigned = signed.clone();
        unsigned
            .headers
            .insert("user-agent", "a proxy".parse().unwrap());
        assert_eq!(verify(&unsigned, body, SECRET, now), Ok(()));
    }
}

#[test]
fn a_signature_is_good_for_a_quarter_of_an_hour() {
    let (path, headers, body) = SIGNED[0];
    let signed = head(path, headers);
    for (at, expected) in [
        ("20261221T131215Z", Ok(())),
        ("20261221T131216Z", Err(Shape::RequestTimeTooSkewed)),
        ("20261221T124215Z", Ok(())),
        ("20261221T124214Z", Err(Shape::RequestTimeTooSkewed)),
    ] {
        assert_eq!(verify(&signed, body, SECRET, at), expected, "{at}");
    }
}

#[test]
fn a_request_without_a_signature_of_this_kind_has_none() {
    for header in [
        "Bearer x",
        "AWS4-HMAC-SHA256",
        "AWS4-HMAC-SHA256 Credential=a/b",
    ] {
        let head = head("/", &[("authorization", header)]);
        assert_eq!(Signature::of(&head.headers), None, "{header}");
    }
}

#[test]
fn times_are_read_as_seconds_since_1970() {
    let seconds = |text| {
        let since = instant(text)?.duration_since(UNIX_EPOCH);
        Some(since.unwrap().as_secs())
    };
    assert_eq!(seconds("19700101T000000Z"), Some(0));
    assert_eq!(seconds("20000229T120000Z"), Some(951_825_600));
    assert_eq!(seconds("20261221T125715Z"), Some(1_797_857_835));
    for wrong in [
        "",
        "20261221T125715",
        "20261321T125715Z",
        "2026-12-21T12:57Z",
        "+0261221T125715Z",
    ] {
        assert_eq!(seconds(wrong), None, "{wrong}");
    }
}

#[test]
fn the_key_of_a_day_verifies_the_signatures_of_that_day_only() {
    let (path, headers, body) = SIGNED[0];
    let signed = head(path, headers);
    let signature = Signature::of(&signed.headers).unwrap();
    let day = |secret: &str, date: &str| {
        let key = mac(format!("AWS4{secret}").as_bytes(), date.as_bytes());
        DayKey {
            date: date.to_owned(),
            key: key.finalize().into_bytes().into(),
        }
    };
    let now = instant("20261221T130000Z").unwrap();
    let verify = |days: &[DayKey]| {
        signature.verify_by_day(days, (&signed, Payload::Bytes(body.as_bytes())), now)
    };

    verify(&[day("newer", "20261221"), day(SECRET, "20261221")]).unwrap();
    verify(&[day("newer", "20261221")]).unwrap_err();
    let outdated = verify(&[day(SECRET, "20261220")]).unwrap_err();
    assert!(format!("{outdated:?}").contains("has not renewed"));
}

#[test]
fn a_presigned_url_is_valid_as_it_is_and_until_it_expires() {
    // Signed by botocore.
    let url = "/shop/orders?Action=ReceiveMessage&AttributeName.1=a%20b%2Bc&AttributeName.10=All\
               &X-Amz-Algorithm=AWS4-HMAC-SHA256\
               &X-Amz-Credential=AKIDEXAMPLE%2F20261221%2Feu-west-1%2Fsqs%2Faws4_request\
               &X-Amz-Date=20261221T125715Z&X-Amz-Expires=3600&X-Amz-SignedHeaders=host\
               &X-Amz-Security-Token=to%2Fken\
               &X-Amz-Signature=32f71a37a04d7dddbb1709155625a24741ff8621ac0ac87bd9a18f55bc904526";
    let verify = |url: &str, at| {
        let request = Request::get(url).header("host", "127.0.0.1:9324");
        let head = request.body(()).unwrap().into_parts().0;
        let presigned = Presigned::of(&head.uri).unwrap();
        let signature = presigned.signature().unwrap();
        assert_eq!(signature.token, Some("to/ken"));
        let verified = signature.verify(SECRET, (&head, Payload::Bytes(b"")), instant(at).unwrap());
        verified.map_err(|fault| fault.shape)
    };
    let last = "20261221T135715Z";
    assert_eq!(verify(url, last), Ok(()));
    assert_eq!(
        verify(url, "20261221T135716Z"),
        Err(Shape::RequestTimeTooSkewed)
    );
    for (old, new) in [
        ("Receive", "Delete"),
        ("=3600", "=9999"),
        ("%2B", "+"),
        ("All", "All&a=1"),
    ] {
        let changed = verify(&url.replace(old, new), last);
        assert_eq!(changed, Err(Shape::SignatureDoesNotMatch), "{new}");
    }
}
