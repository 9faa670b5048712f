//! What ten times the stored data costs. `tests/cluster/python/scale.py` starts the brokers and
//! measures them.

use anyhow::Result;
use millrace_cluster_tests::python::Environment;
use millrace_test_kit::program;

use crate::kafka_clients::python;

#[tokio::test]
async fn state_and_catching_up_do_not_grow_with_what_python_has_stored() -> Result<()> {
    let mut driver = python(Environment::Kafka, "scale.py").await?;
    driver.arg(program::path()?);
    program::succeed(driver).await
}
