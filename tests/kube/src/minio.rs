//! Runs MinIO in a pod, with TLS and one bucket, and makes the Secrets that log in to it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use crate::shell::run;
use crate::world::{CLIENTS, World};

/// The only secret key that the server accepts.
pub(crate) const SECRET_KEY: &str = "key-of-the-test";
const KEY_ID: &str = "tester";
const IMAGE: &str = "docker.io/testbed/minio:1";
const START_LIMIT: Duration = Duration::from_secs(180);

/// The bucket is a directory that the kubelet creates for a `subPath`.
const SERVER: &str = "
apiVersion: v1
kind: Service
metadata: {name: minio}
spec: {selector: {app: minio}, ports: [{port: 9000}]}
---
apiVersion: v1
kind: Pod
metadata: {name: minio, labels: {app: minio}}
spec:
  enableServiceLinks: false
  securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
  containers:
  - name: minio
    image: docker.io/testbed/minio:1
    args: [server, /data, --certs-dir, /certs]
    envFrom: [{secretRef: {name: minio-settings}}]
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    readinessProbe:
      httpGet: {path: /minio/health/cluster, port: 9000, scheme: HTTPS}
      periodSeconds: 2
      timeoutSeconds: 5
    volumeMounts:
    - {name: data, mountPath: /data}
    - {name: data, mountPath: /bucket, subPath: backups}
    - {name: certs, mountPath: /certs}
    - {name: tls, mountPath: /certs/public.crt, subPath: public.crt}
    - {name: tls, mountPath: /certs/private.key, subPath: private.key}
  volumes:
  - {name: data, emptyDir: {}}
  - {name: certs, emptyDir: {}}
  - {name: tls, secret: {secretName: minio-tls}}
";

/// Packs the static binary `minio` as an image, and starts it in the namespace for clients.
///
/// # Errors
/// When its image cannot be made, or it does not become ready.
pub(crate) fn start(world: &World) -> Result<()> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut places = env::split_paths(&path).map(|folder| folder.join("minio"));
    let binary = places.find(|it| it.is_file());
    let binary = binary.context("minio is not on the PATH")?;
    let folder = tempfile::tempdir()?;
    let archive = folder.path().join("minio.tar");
    let mut pack = Command::new(world.options.testbed.join("mkimage"));
    pack.arg(&archive).args([IMAGE, "/minio"]);
    run(pack.arg(format!("{}=/minio", binary.display())))?;
    world.driver.load(&archive)?;
    let settings = json!({
        "MINIO_ROOT_USER": KEY_ID, "MINIO_ROOT_PASSWORD": SECRET_KEY,
        "MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "HOME": "/tmp",
    });
    apply_secret(world, CLIENTS, "minio-settings", &settings)?;
    apply_secret(world, CLIENTS, "minio-tls", &certificates(folder.path())?)?;
    world.shell.apply(CLIENTS, SERVER)?;
    world.wait_for(CLIENTS, "pod/minio", "Ready", START_LIMIT)
}

/// The bucket, as resources name it.
pub(crate) fn bucket() -> Value {
    let endpoint = format!("https://minio.{CLIENTS}.svc:9000");
    json!({ "url": "s3://backups/main", "endpoint": endpoint, "secretName": "s3" })
}

/// Creates or changes the Secret that [`bucket`] names.
///
/// # Errors
/// When the API server refuses.
pub(crate) fn give_key(world: &World, namespace: &str, secret_key: &str) -> Result<()> {
    let decoded = r#"go-template={{index .data "ca.crt" | base64decode}}"#;
    let get = ["get", "-n", CLIENTS, "secret/minio-tls", "-o", decoded];
    let data = json!({
        "AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": secret_key,
        "ca.crt": world.shell.kubectl(&get)?,
    });
    apply_secret(world, namespace, "s3", &data)
}

fn apply_secret(world: &World, namespace: &str, name: &str, data: &Value) -> Result<()> {
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": { "name": name }, "stringData": data,
    });
    world.shell.apply(namespace, &secret.to_string()).map(drop)
}

/// A CA, and the server's certificate and key, by file name.
fn certificates(folder: &Path) -> Result<Value> {
    let new = "req -x509 -days 2 -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1";
    for rest in [
        "-subj /CN=ca -keyout ca.key -out ca.crt".to_owned(),
        format!(
            "-subj /CN=minio -keyout private.key -out public.crt -CA ca.crt -CAkey ca.key \
             -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:minio.{CLIENTS}.svc"
        ),
    ] {
        let arguments = new.split(' ').chain(rest.split(' '));
        run(Command::new("openssl").current_dir(folder).args(arguments))?;
    }
    let mut files = json!({});
    for name in ["ca.crt", "public.crt", "private.key"] {
        files[name] = fs::read_to_string(folder.join(name))?.into();
    }
    Ok(files)
}
