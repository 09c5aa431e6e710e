//! Reads a compose file as docker does, as far as ours need it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use serde::Deserialize;

use super::containers::IMAGES;

#[derive(Debug, Deserialize)]
pub(super) struct ComposeFile {
    pub(super) services: BTreeMap<String, ComposeService>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ComposeService {
    pub(super) image: String,
    pub(super) command: Vec<String>,
    pub(super) environment: BTreeMap<String, String>,
    /// Replaces the health check of the image.
    pub(super) healthcheck: Option<HealthCheck>,
    ports: Vec<String>,
    build: Option<serde_json::Value>,
    network_mode: String,
    restart: String,
    depends_on: BTreeMap<String, ComposeDependency>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct HealthCheck {
    pub(super) test: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
struct ComposeDependency {
    condition: String,
}

impl ComposeFile {
    pub(super) fn read(path: &Path) -> Self {
        let text = std::fs::read_to_string(path).unwrap();
        // No variable is set, so every value is the file's default.
        let options = serde_saphyr::Options::default().with_properties(HashMap::new());
        let compose: Self =
            serde_saphyr::from_str_with_options(&text, options).unwrap_or_else(|error| panic!("{error}"));
        compose.check();
        compose
    }

    /// The images that our Dockerfile builds for this file.
    pub(super) fn own_images(&self) -> Vec<&'static str> {
        IMAGES.into_iter().filter(|image| self.services.values().any(|service| service.image == *image)).collect()
    }

    /// The services that can start once `started` have.
    pub(super) fn next(&self, started: &BTreeSet<String>) -> BTreeMap<String, ComposeService> {
        let is_next = |(name, service): &(&String, &ComposeService)| {
            !started.contains(*name) && service.depends_on.keys().all(|needed| started.contains(needed))
        };
        self.services.iter().filter(is_next).map(|(name, service)| (name.clone(), service.clone())).collect()
    }

    /// Fails if a service is in another network, waits for the end of one that never ends, or for the health of one that ends.
    fn check(&self) {
        for image in self.own_images() {
            let builds = self.services.values().filter(|service| service.image == image && service.build.is_some());
            assert_eq!(builds.count(), 1, "docker builds {image} several times at once, and fails");
        }
        for (name, service) in &self.services {
            assert!(!service.ports.is_empty() || service.network_mode == "service:network", "{name}");
            for (needed, ComposeDependency { condition }) in &service.depends_on {
                let wanted =
                    if self.services[needed].ends() { "service_completed_successfully" } else { "service_healthy" };
                assert_eq!(condition, wanted, "{name} depends on {needed}");
            }
        }
    }
}

impl ComposeService {
    /// What `docker run IMAGE` starts.
    pub(super) fn from_image(image: &str) -> Self {
        Self { image: image.to_owned(), ..Self::default() }
    }

    /// Returns true if both build the same image and run the same program in it.
    pub(super) fn runs_like(&self, other: &Self) -> bool {
        (&self.image, &self.build, &self.command, &self.environment)
            == (&other.image, &other.build, &other.command, &other.environment)
    }

    /// Returns true for a service that does its work once.
    pub(super) fn ends(&self) -> bool {
        self.restart == "on-failure"
    }

    /// The ports on which this machine reaches the containers.
    pub(super) fn published_ports(&self) -> Vec<u16> {
        let port = |published: &String| {
            let parts: Vec<&str> = published.split(':').collect();
            // With another port or address, the broker's address would differ between containers and this machine.
            assert!(parts.len() == 3 && parts[0] == "127.0.0.1" && parts[1] == parts[2], "{published}");
            parts[2].parse().unwrap()
        };
        self.ports.iter().map(port).collect()
    }
}
