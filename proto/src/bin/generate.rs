//! Generates the content of `src/generated/` from `millrace/**/*.proto`. The argument names the
//! output directory; by default, it is `src/generated/` itself. Run by `cargo xtask generate`.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use prost::Message as _;
use prost_types::FileDescriptorSet;
use prost_types::field_descriptor_proto::Type;

/// Protocol files for clients and the operator.
const PUBLIC: &[&str] = &[
    "millrace/v1/access.proto",
    "millrace/v1/activity.proto",
    "millrace/v1/admin.proto",
    "millrace/v1/answers.proto",
    "millrace/v1/backups.proto",
    "millrace/v1/certificates.proto",
    "millrace/v1/cluster.proto",
    "millrace/v1/consumer.proto",
    "millrace/v1/error.proto",
    "millrace/v1/groups.proto",
    "millrace/v1/links.proto",
    "millrace/v1/live.proto",
    "millrace/v1/message.proto",
    "millrace/v1/monitor.proto",
    "millrace/v1/nodes.proto",
    "millrace/v1/policies.proto",
    "millrace/v1/publisher.proto",
    "millrace/v1/routing.proto",
    "millrace/v1/search.proto",
    "millrace/v1/sessions.proto",
    "millrace/v1/stream.proto",
    "millrace/v1/topology.proto",
];

/// Protocol files for the nodes of a cluster. They have a descriptor set of their own, so that gRPC
/// reflection does not show them.
const PEER: [&str; 1] = ["millrace/peer/v1/peer.proto"];

/// Protocol files for founding and joining a cluster.
const MEMBERSHIP: [&str; 1] = ["millrace/membership/v1/membership.proto"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let out = env::args_os()
        .nth(1)
        .map_or_else(|| root.join("src/generated"), PathBuf::from);
    fs::create_dir_all(&out)?;
    // `backups.rs` and `links.rs` have a `Debug` without the credentials.
    let secret = [".millrace.v1.BackupBucket", ".millrace.v1.LinkCredentials"];
    let public = tonic_prost_build::configure().skip_debug(secret);
    generate(public, PUBLIC, root, &out, "descriptor.bin")?;
    generate_encoded(root, &out)?;
    let peer = tonic_prost_build::configure().codec_path("crate::peer::FrameCodec");
    generate(peer, &PEER, root, &out, "peer-descriptor.bin")?;
    let membership = tonic_prost_build::configure();
    let descriptor = "membership-descriptor.bin";
    generate(membership, &MEMBERSHIP, root, &out, descriptor)
}

/// What the broker answers with stored messages.
const WITH_MESSAGE: [&str; 4] = ["Answer", "Delivery", "PeekedMessage", "StreamMessage"];
/// The services with these answers.
const WITH_MESSAGES: [&str; 3] = ["Answers", "Consumer", "StreamReader"];
const MESSAGE: &str = ".millrace.v1.Message";

/// Writes the types of all answers with messages once more, with each message as its encoded bytes,
/// and the services that give these answers. All other types are those of `v1`.
fn generate_encoded(root: &Path, out: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let mut descriptors = protox::compile(PUBLIC, [root])?;
    let changed = keep_encoded(&mut descriptors);
    let mut builder = tonic_prost_build::configure();
    for file in &mut descriptors.file {
        let is_ours = file.package() == "millrace.v1";
        file.service
            .retain(|service| WITH_MESSAGES.contains(&service.name()));
        let messages = file.message_type.iter().map(|one| one.name());
        let names = messages.chain(file.enum_type.iter().map(|one| one.name()));
        for name in names.filter(|name| is_ours && !changed.iter().any(|it| it == name)) {
            let (proto, rust) = (format!(".millrace.v1.{name}"), format!("crate::v1::{name}"));
            builder = builder.extern_path(proto, rust);
        }
    }
    // The file is named after its package, as that of `v1` is.
    let own = out.join("encoded");
    fs::create_dir_all(&own)?;
    builder
        .bytes(".")
        .out_dir(&own)
        .compile_fds(descriptors)
        .map_err(|error| io::Error::other(format!("cannot generate code: {error}")))?;
    fs::rename(
        own.join("millrace.v1.rs"),
        out.join("millrace.v1.encoded.rs"),
    )?;
    fs::remove_dir_all(own)?;
    Ok(())
}

/// Makes messages within answers bytes; gives the names of all types that differ by that.
fn keep_encoded(descriptors: &mut FileDescriptorSet) -> Vec<String> {
    let mut changed: Vec<String> = WITH_MESSAGE.map(str::to_owned).to_vec();
    let types = || descriptors.file.iter().flat_map(|file| &file.message_type);
    loop {
        let has_changed = |field: &prost_types::FieldDescriptorProto| {
            let name = field.type_name().strip_prefix(".millrace.v1.");
            changed.iter().any(|it| Some(it.as_str()) == name)
        };
        let more: Vec<String> = types()
            .filter(|one| one.field.iter().any(has_changed))
            .map(|one| one.name().to_owned())
            .filter(|name| !changed.contains(name))
            .collect();
        if more.is_empty() {
            break;
        }
        changed.extend(more);
    }
    let types = descriptors.file.iter_mut();
    for one in types.flat_map(|file| &mut file.message_type) {
        if !WITH_MESSAGE.contains(&one.name()) {
            continue;
        }
        for field in &mut one.field {
            if field.type_name() == MESSAGE {
                field.type_name = None;
                field.set_type(Type::Bytes);
                // An empty message is there all the same.
                field.proto3_optional = Some(true);
            }
        }
    }
    changed
}

fn generate(
    builder: tonic_prost_build::Builder,
    files: &[&str],
    root: &Path,
    out: &Path,
    descriptor: &str,
) -> Result<(), Box<dyn std::error::Error>> {
    let descriptors = protox::compile(files, [root])?;
    fs::write(out.join(descriptor), descriptors.encode_to_vec())?;
    builder
        .bytes(".")
        .out_dir(out)
        .compile_fds(descriptors)
        .map_err(|error| io::Error::other(format!("cannot generate code: {error}")))?;
    Ok(())
}
