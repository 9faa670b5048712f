//! Tests when the control token may not travel in plaintext.

use millrace_operator::cluster::plan::{Step, plan};
use millrace_operator::names::TOKEN_TLS_VARIABLE;
use serde_json::json;

use crate::support::{claimless, converged, validated, with_spec};

#[test]
fn tls_is_required_without_a_restart_once_no_broker_can_be_old() {
    let (old, new) = (
        "millrace:0.3.0",
        concat!("millrace:", env!("CARGO_PKG_VERSION")),
    );
    for (image, running, level, level_max, is_required) in [
        (old, old, Some(4), None, false),
        (new, old, Some(4), None, false),
        (new, new, None, None, true),
        (new, new, Some(4), Some(4), false),
        ("copy:7.0.0", "copy:7.0.0", Some(4), None, false),
        ("copy:7.0.0", "copy:7.0.0", Some(5), None, true),
    ] {
        let spec = json!({ "image": image, "update": { "maxFeatureLevel": level_max } });
        let desired = validated(&with_spec(spec), claimless());
        let mut observed = converged(&desired);
        running.clone_into(&mut observed.pods[0].image);
        observed.status.as_mut().unwrap().feature_level = level;

        let steps = plan(&desired, &observed).steps;

        let is_set = matches!(&steps[..], [Step::Apply(only)]
            if only.body["data"][TOKEN_TLS_VARIABLE] == "true");
        assert_eq!(is_set, is_required, "{image}, {running}, {level:?}");
    }
}
