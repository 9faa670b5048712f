//! Compiles, checks and packs the programs of a release.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::{LICENCES, Packing, copy};
use crate::house::{House, output, succeed};
use crate::pgo;

/// The programs that get an archive each. The operator is only in the image.
pub(super) const NAMES: [&str; 2] = ["millrace", "kubectl-millrace"];
/// The type of the ELF program header that names a dynamic loader.
const PT_INTERP: [u8; 4] = [3, 0, 0, 0];
/// Bytes at the beginning of a program that hold its program headers.
const HEAD: u64 = 4096;

/// Compiles the programs, and returns their directory.
pub(super) fn build(house: &House) -> Result<PathBuf> {
    eprintln!("building for release (the first time takes many minutes)");
    pgo::build(house, &["millrace-kubectl"])?;
    Ok(house.binary_of("dist", ""))
}

/// Refuses a program that needs shared libraries, or that has another name or version.
pub(crate) fn accept(directory: &Path, name: &str, version: &str) -> Result<()> {
    let path = directory.join(name);
    let shown = path.display();
    let mut head = Vec::new();
    let read = File::open(&path).and_then(|file| file.take(HEAD).read_to_end(&mut head));
    read.with_context(|| format!("cannot read {shown}"))?;
    let is_dynamic = names_a_loader(&head);
    ensure!(
        !is_dynamic.with_context(|| format!("{shown} is no program for 64-bit Linux"))?,
        "{shown} is not static; RUSTFLAGS replaces the flags of .cargo/config.toml"
    );
    let told = output(Command::new(&path).arg("--version"))?;
    let (told, wanted) = (told.trim_end(), format!("{name} {version}"));
    ensure!(told == wanted, "{shown} is {told:?}, not {wanted:?}");
    Ok(())
}

/// Makes an archive with a stripped copy of the program, and the licence texts.
pub(super) fn pack(packing: &Packing, directory: &Path, name: &str) -> Result<()> {
    let house = packing.house;
    let stem = format!("{name}-{}-{}", packing.version, house.triple());
    let staged = packing.scratch.path().join(&stem);
    copy(&packing.out.join(LICENCES), &staged.join(LICENCES))?;
    let mut strip = house.command("strip");
    strip.arg("-o").arg(staged.join(name));
    succeed(strip.arg(directory.join(name)))?;
    let mut tar = house.command("tar");
    tar.args("--create --gzip --sort=name --owner=0 --group=0 --numeric-owner".split(' '));
    tar.args(["--mode=u=rwX,go=rX", "--file"]);
    tar.arg(packing.out.join(format!("{stem}.tar.gz")));
    succeed(tar.current_dir(packing.scratch.path()).arg(stem))
}

/// `None` if the bytes are not the beginning of a 64-bit little-endian ELF file.
fn names_a_loader(head: &[u8]) -> Option<bool> {
    head.strip_prefix(b"\x7fELF\x02\x01")?;
    let short = |at: usize| Some(u16::from_le_bytes(*head.get(at..)?.first_chunk()?));
    let first = u64::from_le_bytes(*head.get(0x20..)?.first_chunk()?);
    let headers = head.get(usize::try_from(first).ok()?..)?;
    let (size, count) = (usize::from(short(0x36)?), usize::from(short(0x38)?));
    (0..count).try_fold(false, |found, index| {
        Some(found || headers.get(index * size..)?.starts_with(&PT_INTERP))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn elf(types: &[u8]) -> Vec<u8> {
        let mut bytes = b"\x7fELF\x02\x01".to_vec();
        bytes.resize(64 + 56 * types.len(), 0);
        bytes[0x20] = 64;
        bytes[0x36] = 56;
        bytes[0x38] = u8::try_from(types.len()).unwrap();
        for (index, kind) in types.iter().enumerate() {
            bytes[64 + 56 * index] = *kind;
        }
        bytes
    }

    #[test]
    fn only_a_program_without_a_loader_is_static() {
        assert_eq!(names_a_loader(&elf(&[6, 1, 2])), Some(false));
        assert_eq!(names_a_loader(&elf(&[6, 3, 1])), Some(true));
        assert_eq!(names_a_loader(&elf(&[6, 1, 2])[..100]), None);
        assert_eq!(names_a_loader(b"#!/bin/sh\n"), None);
    }
}
