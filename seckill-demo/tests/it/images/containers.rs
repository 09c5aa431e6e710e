//! Builds our images and starts programs in them, with buildah, which needs no engine. Containers of one image share its files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use mq_test_support::try_eventually;
use mq_testkit::process::{workspace, workspace_binary};
use seckill_demo::stack::process::{LogSink, Process, ProcessSpec};
use serde_json::Value;
use tempfile::TempDir;

use super::compose::{ComposeFile, ComposeService};

pub(super) const IMAGES: [&str; 5] =
    ["checkback/demo", "checkback/mq", "checkback/order-service", "checkback/flash-sale", "checkback/seckill-demo"];

pub(super) struct UnpackedImages {
    directory: TempDir,
    configurations: BTreeMap<&'static str, Value>,
}

impl UnpackedImages {
    /// Builds our images of a compose file in a storage of their own.
    pub(super) fn build(compose: &ComposeFile) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path().display();
        // Other drivers need a kernel or a file system that CI may not have.
        let storage = format!("[storage]\ndriver = \"vfs\"\ngraphroot = \"{at}/images\"\nrunroot = \"{at}/run\"\n");
        std::fs::write(directory.path().join("storage.conf"), storage).unwrap();
        let mut images = Self { directory, configurations: BTreeMap::new() };
        let programs = workspace_binary("mq").unwrap();
        for program in ["order-service", "flash-sale", "seckill-demo"] {
            workspace_binary(program).unwrap();
        }
        let mut arguments = vec![programs.parent().unwrap().to_str().unwrap()];
        arguments.extend(compose.own_images().into_iter().map(|image| image.trim_start_matches("checkback/")));
        images.run(workspace().join("docker/build-images"), &arguments);
        for image in compose.own_images() {
            images.run("buildah", &["from", "--pull-never", "--name", &container(image), image]);
            let described = images.run("buildah", &["inspect", "--type", "image", image]);
            images.configurations.insert(image, serde_json::from_slice(&described.stdout).unwrap());
        }
        images
    }

    /// Adds a line to the settings in the broker's container, as an operator does by mounting a file.
    pub(super) fn set_for_broker(&self, line: &str) {
        let settings = std::fs::read_to_string(workspace().join("docker/broker.conf")).unwrap();
        let file = self.directory.path().join("broker.conf");
        std::fs::write(&file, format!("{settings}{line}\n")).unwrap();
        let broker = container("checkback/mq");
        self.run("buildah", &["copy", "--quiet", &broker, file.to_str().unwrap(), "/etc/checkback/broker.conf"]);
    }

    fn storage(&self) -> PathBuf {
        self.directory.path().join("storage.conf")
    }

    fn run(&self, program: impl AsRef<Path>, arguments: &[&str]) -> Output {
        let mut command = Command::new(program.as_ref());
        let output = command.args(arguments).env("CONTAINERS_STORAGE_CONF", self.storage()).output();
        let output =
            output.unwrap_or_else(|error| panic!("{command:?}: {error}; `make -C docker image-tools` installs it"));
        assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        output
    }

    /// What docker reads: entry point, command, user, health check and labels.
    pub(super) fn configuration(&self, image: &str) -> &Value {
        &self.configurations[image]["Docker"]["config"]
    }

    /// The bytes of an image's last layer, which has all that the Dockerfile adds to a base.
    pub(super) fn added_bytes(&self, image: &str) -> u64 {
        let manifest: Value = serde_json::from_str(self.configurations[image]["Manifest"].as_str().unwrap()).unwrap();
        manifest["layers"].as_array().unwrap().last().unwrap()["size"].as_u64().unwrap()
    }

    /// Starts a service with the command and the variables of the compose file.
    pub(super) fn start(&self, name: String, service: &ComposeService) -> Process {
        let configuration = self.configuration(&service.image);
        let command = if service.command.is_empty() { words(&configuration["Cmd"]) } else { service.command.clone() };
        let program = self.program(name, service, [words(&configuration["Entrypoint"]), command].concat());
        program.start(self.log()).unwrap()
    }

    /// Waits until the service is healthy, or has done its work.
    pub(super) async fn until_others_can_start(&self, process: &mut Process, service: &ComposeService) {
        if service.ends() {
            let status = process.wait().await.unwrap();
            assert!(status.success(), "{}: {status}\n{}", process.name, self.logged());
            return;
        }
        if let Some(listen) = service.environment.get("LISTEN") {
            // A health check starts a program, so many of them would slow down what they wait for.
            let url = format!("http://{listen}/readyz");
            self.until(process, async || {
                shop_platform::http::http_client().get(&url).send().await.is_ok_and(|it| it.status().is_success())
            })
            .await;
        }
        let check = match &service.healthcheck {
            Some(check) => check.test.clone(),
            None => words(&self.configuration(&service.image)["Healthcheck"]["Test"]),
        };
        assert_eq!(check[0], "CMD");
        let check = self.program(format!("{} is checked", process.name), service, check[1..].to_vec());
        self.until(process, async || check.start(self.log()).unwrap().wait().await.unwrap().success()).await;
    }

    pub(super) async fn until(&self, process: &mut Process, is_healthy: impl AsyncFn() -> bool) {
        let waited = try_eventually(format!("{} is healthy", process.name), async || {
            if is_healthy().await {
                return true;
            }
            let ended = process.try_wait().unwrap();
            assert!(ended.is_none(), "{} has ended: {ended:?}\n{}", process.name, self.logged());
            false
        });
        waited.await.unwrap_or_else(|error| panic!("{error}\n{}", self.logged()));
    }

    /// A command in a container of a service.
    pub(super) fn program(&self, name: String, service: &ComposeService, command: Vec<String>) -> ProcessSpec {
        let variables = service.environment.iter().map(|(name, value)| format!("--env={name}={value}"));
        ProcessSpec::new(name.leak(), "buildah")
            .args(["run", "--isolation=chroot"])
            .args(variables)
            .args([container(&service.image), "--".to_owned()])
            .args(command)
            .env("CONTAINERS_STORAGE_CONF", self.storage().display().to_string())
    }

    pub(super) fn log(&self) -> LogSink {
        LogSink::file(&self.directory.path().join("log"))
    }

    pub(super) fn logged(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }
}

fn container(image: &str) -> String {
    image.replace('/', "-")
}

fn words(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().map(|word| word.as_str().unwrap().to_owned()).collect()
}
