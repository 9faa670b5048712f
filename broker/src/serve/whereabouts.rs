//! The settings files that say where a node is: its zone, and the addresses of its listeners. In
//! Kubernetes these become known only after the pod has started, so an empty file means "not yet".

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use millrace_crds::listeners::{LISTENERS, ListenerKind};
use millrace_server::{Config, Running, check_zone, listener_address};

use super::settings::read;

/// File with the zone of the node.
const ZONE: &str = "zone";

/// The valid content of the files, as last read.
#[derive(Debug, Default)]
pub(super) struct Whereabouts {
    zone: String,
    /// By the name of the listener, for each file that exists.
    addresses: BTreeMap<&'static str, String>,
    /// The last error of each file, so that it is logged once.
    errors: BTreeMap<String, String>,
}

impl Whereabouts {
    /// Reads the files. A value stays if its file is empty or wrong.
    pub(super) fn check(&mut self, dir: &Path) {
        let zone = |text: &str| check_zone(text).map(|()| text.to_owned());
        if let Some(zone) = self.content(dir, ZONE, zone).filter(|it| !it.is_empty()) {
            self.zone = zone;
        }
        let file_of = |kind: &'static ListenerKind| Some((kind, kind.address_file()?));
        for (kind, file) in LISTENERS.iter().filter_map(file_of) {
            if let Some(address) = self.content(dir, &file, |text| listener_address(kind, text)) {
                let known = self.addresses.entry(kind.name).or_default();
                if !address.is_empty() {
                    *known = address;
                }
            }
        }
    }

    /// Completes the configuration of a node that starts.
    pub(super) fn configure(&self, config: &mut Config) {
        if let Some(peering) = config.peering.as_mut().filter(|it| it.zone.is_empty()) {
            peering.zone.clone_from(&self.zone);
        }
        for listener in &mut config.listeners {
            if let Some(address) = self.addresses.get(listener.settings.kind.name)
                && (listener.advertise.is_none() || !address.is_empty())
            {
                listener.advertise = Some(address.clone());
            }
        }
    }

    /// Tells a running node what is known.
    pub(super) fn tell(&self, running: &Running) {
        if !self.zone.is_empty() {
            running.set_zone(&self.zone);
        }
        for (listener, address) in self.addresses.iter().filter(|(_, it)| !it.is_empty()) {
            running.advertise(listener, address.clone());
        }
    }

    /// The checked text of a file; `None` if there is no such file, or it is wrong.
    fn content<E: ToString>(
        &mut self,
        dir: &Path,
        file: &str,
        check: impl Fn(&str) -> Result<String, E>,
    ) -> Option<String> {
        let error = match read(dir, file) {
            Ok(text) if text.is_empty() => return Some(text),
            Ok(text) => match check(&text) {
                Ok(checked) => return Some(checked),
                Err(error) => error.to_string(),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => error.to_string(),
        };
        if self.errors.insert(file.to_owned(), error.clone()).as_ref() != Some(&error) {
            tracing::warn!(setting = file, error, "a setting stays as it was");
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use millrace_server::config::ListenerConfig;

    use super::*;

    #[test]
    fn an_address_is_awaited_while_its_file_is_empty_and_stays_if_the_file_is_wrong() {
        let (dir, mut known) = (tempfile::tempdir().unwrap(), Whereabouts::default());
        let mut advertised = |text: Option<&str>| {
            if let Some(text) = text {
                std::fs::write(dir.path().join("kafkanodes_advertise"), text).unwrap();
            }
            known.check(dir.path());
            let mut config = Config::local("data");
            let kind = ListenerKind::named("kafkanodes").unwrap();
            config.listeners.push(ListenerConfig::local(kind));
            known.configure(&mut config);
            config.listeners.remove(0).advertise
        };

        assert_eq!(advertised(None), None);
        assert_eq!(advertised(Some("")).unwrap(), "");
        for text in ["Out:1\n", "no port", ""] {
            assert_eq!(advertised(Some(text)).unwrap(), "out:1", "{text}");
        }
    }
}
