//! Faults of the disks of a cluster: slow, lost, restored from a copy, or exchanged.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tempfile::TempDir;

use super::Nodes;
use crate::ports;
use crate::volume::Volume;

impl Nodes {
    /// Puts all disks on volumes that can be slowed down. Must be called before the first start.
    ///
    /// # Errors
    /// When nothing can be mounted.
    pub fn mount(&mut self) -> Result<()> {
        for disk in &self.disks {
            let backing = disk.file("backing");
            self.volumes
                .push(Volume::mount(&disk.data_dir(), &backing)?);
        }
        Ok(())
    }

    /// Replaces the disk of a stopped node by an empty one.
    ///
    /// # Errors
    /// When the node runs.
    pub fn wipe(&mut self, node: usize) -> Result<()> {
        if self.running[node].is_some() {
            bail!("node {node} runs on its disk");
        }
        for entry in std::fs::read_dir(self.disks[node].data_dir())? {
            let path = entry?.path();
            if path.is_dir() {
                std::fs::remove_dir_all(path)?;
            } else {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Copies the disk of a running node, while the process is paused.
    ///
    /// # Errors
    /// When the node does not run, or its files cannot be copied.
    pub fn copy(&self, node: usize) -> Result<TempDir> {
        let copy = tempfile::Builder::new()
            .prefix("millrace-copy-")
            .tempdir()?;
        self.pause(node)?;
        let copied = copy_files(&self.disks[node].data_dir(), copy.path());
        self.resume(node)?;
        copied?;
        Ok(copy)
    }

    /// Replaces the disk of a stopped node by a copy.
    ///
    /// # Errors
    /// When the node runs.
    pub fn restore(&mut self, node: usize, copy: &TempDir) -> Result<()> {
        self.wipe(node)?;
        copy_files(copy.path(), &self.disks[node].data_dir())
    }

    /// Exchanges the disks of two stopped nodes.
    ///
    /// # Errors
    /// When one of them runs.
    pub fn swap(&mut self, one: usize, other: usize) -> Result<()> {
        if self.running[one].is_some() || self.running[other].is_some() {
            bail!("node {one} or {other} runs on its disk");
        }
        let (one, other) = (&self.disks[one], &self.disks[other]);
        let aside = one.file("aside");
        std::fs::rename(one.data_dir(), &aside)?;
        std::fs::rename(other.data_dir(), one.data_dir())?;
        Ok(std::fs::rename(aside, other.data_dir())?)
    }

    /// Starts a second process with a copy of a running node's disk. The process must exit with an
    /// error about the copy.
    ///
    /// # Errors
    /// When it serves, or exits for another reason.
    pub async fn refuses_a_copy_of(&mut self, node: usize) -> Result<()> {
        let copy = self.copy(node)?;
        let port = ports::free()?.to_string();
        // The simulated network only relays connections of known nodes, so this process uses the
        // real addresses.
        let others = (0..self.len()).filter(|other| *other != node);
        let others = others.filter_map(|other| self.wires.port(other));
        let peers = others.map(|port| port.to_string()).chain([port.clone()]);
        let peers = peers.collect::<Vec<_>>().join(",");
        let mut twin = self.disks[node]
            .twin()?
            .with(["--peer-listen", &port])
            .with(["--peer-advertise", &port])
            .with(["--peers", &peers]);
        copy_files(copy.path(), &twin.data_dir())?;
        let ended = twin.must_not_start().await?;
        if !ended.log.contains("the data directory is a copy") {
            bail!("the copy ended with {:?}:\n{}", ended.code, ended.log);
        }
        self.all_run()
    }

    /// Sets the minimum duration of each sync on a node's disk; zero for a fast disk.
    ///
    /// # Errors
    /// When the disks are not on volumes.
    pub fn slow_down(&self, node: usize, sync_takes: Duration) -> Result<()> {
        self.volume(node)?.slow_down(sync_takes);
        Ok(())
    }

    /// The volume with a node's disk.
    ///
    /// # Errors
    /// When the disks are not on volumes.
    pub fn volume(&self, node: usize) -> Result<&Volume> {
        let volume = self.volumes.get(node);
        volume.context("the disks are on no volumes")
    }
}

/// Copies the content of a directory to another one.
fn copy_files(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let (entry, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        let to = to.join(name);
        if entry.is_dir() {
            copy_files(&entry, &to)?;
        } else {
            std::fs::copy(entry, to)?;
        }
    }
    Ok(())
}
