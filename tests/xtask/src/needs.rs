//! What tests and builds need of a machine, how to find out whether it is there, and where it can
//! be installed from.

use self::Source::{Cargo, Conda, Debian, GoInstall, Unpacked};

/// A program, a right, or a feature of the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Actionlint,
    Apt,
    Chromium,
    Cxx,
    Fuse,
    Go,
    Helm,
    Java,
    LlvmProfdata,
    LoopDevices,
    Mdbook,
    Micromamba,
    Minio,
    Mounts,
    Namespaces,
    Nextest,
    Node,
    Postgresql,
    Prometheus,
    Python,
    RustComponents,
    Shellcheck,
    Valgrind,
}

/// How a need is checked and met.
pub(crate) struct Recipe {
    need: Need,
    /// What is needed, for messages.
    pub(crate) name: &'static str,
    /// A shell command that succeeds if the programs are there.
    pub(crate) has_programs: &'static str,
    /// A shell command that succeeds if the kernel has the feature. It needs root.
    pub(crate) has_kernel: Option<&'static str>,
    /// Where the programs come from. The first source that works is taken.
    pub(crate) sources: &'static [Source],
}

/// A way to install programs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source {
    /// `NAME=VERSION` in conda-forge, where micromamba is. It is installed into the cache.
    Conda(&'static str),
    /// Debian's packages, separated by spaces. They need root.
    Debian(&'static str),
    /// A package of Debian whose programs are copied into the cache, so that no service starts.
    Unpacked(&'static str),
    /// `NAME@VERSION` of a crate. It is compiled into the cache.
    Cargo(&'static str),
    /// `PACKAGE@VERSION` of a program in Go. It is compiled into the cache.
    GoInstall(&'static str),
}

static RECIPES: [Recipe; 23] = [
    Recipe::programs(Need::Actionlint, "actionlint", "command -v actionlint").from(&[
        Conda("actionlint=1.7.12"),
        GoInstall("github.com/rhysd/actionlint/cmd/actionlint@v1.7.12"),
    ]),
    Recipe::programs(Need::Apt, "Debian's apt-get", "command -v apt-get"),
    Recipe::programs(
        Need::Chromium,
        "Debian's Chromium",
        "test -x /usr/lib/chromium/chromium",
    )
    .from(&[Debian("chromium fonts-inter")]),
    Recipe::programs(Need::Cxx, "a C++ compiler", "${CXX:-c++} --version").from(&[Debian("g++")]),
    Recipe::programs(Need::Fuse, "FUSE", "true").and_kernel("unshare --mount true <>/dev/fuse"),
    Recipe::programs(
        Need::Go,
        "Go 1.27 or newer (https://go.dev/doc/install)",
        r"go version | grep -E ' go1\.(2[7-9]|[3-9][0-9])'",
    ),
    Recipe::programs(Need::Helm, "Helm", "command -v helm").from(&[
        Conda("kubernetes-helm=4.0.5"),
        GoInstall("helm.sh/helm/v4/cmd/helm@v4.0.5"),
    ]),
    Recipe::programs(
        Need::Java,
        "Java 25 with Maven 3.10, or newer",
        r"javac --release 25 --version && mvn --version | grep -E 'Maven (3\.[1-9][0-9]|[4-9])'",
    ),
    // The formats of profiles change with LLVM, so this has to be the version in rustc.
    Recipe::programs(
        Need::LlvmProfdata,
        "llvm-profdata 23 (rustup's component llvm-tools has it; put it on the path)",
        "llvm-profdata --version | grep -F 'version 23.'",
    ),
    Recipe::programs(
        Need::LoopDevices,
        "ext4 on a loop device",
        "command -v mkfs.ext4 && command -v losetup",
    )
    .from(&[Debian("e2fsprogs mount")])
    .and_kernel("unshare --mount losetup --find"),
    Recipe::programs(
        Need::Mdbook,
        "mdBook 0.5",
        "mdbook --version | grep -F v0.5.",
    )
    .from(&[Conda("mdbook=0.5.2"), Cargo("mdbook@0.5.2")]),
    Recipe::programs(Need::Micromamba, "micromamba", "command -v micromamba"),
    Recipe::programs(Need::Minio, "MinIO", "command -v minio")
        .from(&[Conda("minio-server=2025.01.20.14.49.07")]),
    Recipe::programs(Need::Mounts, "mounting", "command -v mount")
        .from(&[Debian("mount")])
        .and_kernel("unshare --mount true"),
    Recipe::programs(Need::Namespaces, "a network namespace", "command -v ip")
        .from(&[Debian("iproute2")])
        .and_kernel("unshare --mount --net --pid --fork true"),
    Recipe::programs(
        Need::Nextest,
        "cargo-nextest 0.9.132 or newer",
        r"cargo-nextest --version | grep -E ' 0\.9\.(13[2-9]|1[4-9][0-9]|[2-9][0-9]{2})'",
    )
    .from(&[
        Conda("cargo-nextest=0.9.132"),
        Cargo("cargo-nextest@0.9.132"),
    ]),
    Recipe::programs(
        Need::Node,
        "Node.js 26 or newer with npm",
        r"command -v npm && node --version | grep -E '^v(2[6-9]|[3-9][0-9])\.'",
    )
    .from(&[Conda("nodejs=26.10.0")]),
    Recipe::programs(
        Need::Postgresql,
        "Debian's PostgreSQL",
        "ls /usr/lib/postgresql/*/bin/initdb",
    )
    .from(&[Debian("postgresql")]),
    Recipe::programs(
        Need::Prometheus,
        "Prometheus with promtool",
        "command -v prometheus && command -v promtool",
    )
    .from(&[Unpacked("prometheus")]),
    Recipe::programs(
        Need::Python,
        "Python 3.15 or newer with venv",
        "python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 15))'",
    )
    .from(&[Conda("python=3.15.1")]),
    Recipe::programs(
        Need::RustComponents,
        "rustfmt with clippy (rustup component add rustfmt clippy)",
        "cargo-fmt --version && cargo-clippy --version",
    ),
    Recipe::programs(Need::Shellcheck, "ShellCheck", "command -v shellcheck")
        .from(&[Conda("shellcheck=0.11.0"), Debian("shellcheck")]),
    Recipe::programs(Need::Valgrind, "valgrind", "command -v valgrind").from(&[Debian("valgrind")]),
];

impl Need {
    pub(crate) fn recipe(self) -> &'static Recipe {
        let recipe = RECIPES.iter().find(|recipe| recipe.need == self);
        recipe.expect("every need has a recipe")
    }
}

impl Recipe {
    const fn programs(need: Need, name: &'static str, has_programs: &'static str) -> Self {
        Self {
            need,
            name,
            has_programs,
            has_kernel: None,
            sources: &[],
        }
    }

    const fn from(self, sources: &'static [Source]) -> Self {
        Self { sources, ..self }
    }

    const fn and_kernel(self, has_kernel: &'static str) -> Self {
        Self {
            has_kernel: Some(has_kernel),
            ..self
        }
    }
}
