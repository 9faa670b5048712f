//! Python with packages, for clients and programs in that language.
//! `tests/cluster/python/requirements` has the version of every package.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::{cache, program};

/// A virtual environment.
#[derive(Clone, Copy, Debug)]
pub enum Environment {
    /// What Millrace's own client needs, the linters, the protobuf compiler, and boto3.
    Default,
    /// A boto3 that speaks the Query protocol of SQS.
    Boto3Of2022,
    /// librdkafka.
    Kafka,
    /// The other clients of Kafka: aiokafka and kafka-python.
    KafkaOthers,
    /// Celery with its transport for SQS.
    Celery,
    /// Celery, boto3, librdkafka and paho-mqtt, which run side by side.
    Everyday,
    /// The clients for Kafka and RabbitMQ that the tests on Kubernetes run.
    Kubernetes,
    /// pika, a client of RabbitMQ.
    Pika,
    /// Qpid Proton, a client of AMQP 1.0. Its installation needs a C compiler.
    Proton,
    /// paho-mqtt, and pika for its requests.
    Mqtt,
    /// A client for each protocol, for the demonstration.
    Demo,
    /// Clients of Kafka, RabbitMQ and MQTT, for the data of released versions.
    Recorded,
    /// RabbitMQ's client of AMQP 1.0.
    RabbitmqAmqp1,
    /// A client for each protocol, Proton too, for the estate.
    Estate,
}

impl Environment {
    /// Path of the interpreter. The first call on a machine installs the packages.
    ///
    /// # Errors
    /// When the packages cannot be installed.
    pub async fn interpreter(self) -> Result<PathBuf> {
        let name = match self {
            Self::Default => "default",
            Self::Boto3Of2022 => "boto3-2022",
            Self::Kafka => "kafka",
            Self::KafkaOthers => "kafka-others",
            Self::Celery => "celery",
            Self::Everyday => "everyday",
            Self::Kubernetes => "kubernetes",
            Self::Pika => "pika",
            Self::Proton => "proton",
            Self::Mqtt => "mqtt",
            Self::Demo => "demo",
            Self::Recorded => "recorded",
            Self::RabbitmqAmqp1 => "rabbitmq-amqp1",
            Self::Estate => "estate",
        };
        let requirements = format!("tests/cluster/python/requirements/{name}.txt");
        let install = async |folder: &Path| {
            let mut create = Command::new("python3");
            create.args(["-m", "venv"]).arg(folder);
            program::succeed(create).await?;
            let mut pip = Command::new(folder.join("bin/python"));
            pip.args("-m pip install --quiet --disable-pip-version-check -r".split(' '));
            pip.arg(cache::source(&requirements));
            program::succeed(pip).await
        };
        let folder =
            cache::prepared(&format!("python3.15-{name}"), &[&requirements], install).await?;
        Ok(folder.join("bin/python"))
    }
}

/// Creates a command that runs a module of [`Environment::Default`] in the directory of Millrace's
/// own client. It writes nothing to the clone. The arguments are separated by spaces.
///
/// # Errors
/// When the packages cannot be installed.
pub async fn module(arguments: &str) -> Result<Command> {
    let client = cache::source("proto/clients/python");
    let mut command = Command::new(Environment::Default.interpreter().await?);
    command.current_dir(&client);
    command.arg("-m").args(arguments.split(' '));
    command
        .env("PYTHONPATH", client.join("src"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("RUFF_NO_CACHE", "true")
        .env("MYPY_CACHE_DIR", "/dev/null")
        .env("PYTEST_ADDOPTS", "-p no:cacheprovider");
    Ok(command)
}
