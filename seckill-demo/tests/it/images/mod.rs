//! Builds the images of all programs, and starts the demo and the shop of the compose files from them.

mod compose;
mod containers;
mod network;
mod third_party;

use std::collections::BTreeSet;

use mq_test_support::eventually;
use mq_testkit::process::{workspace, workspace_binary};
use seckill_demo::stack::process::Process;
use tokio::net::TcpStream;

use self::compose::{ComposeFile, ComposeService};
use self::containers::{IMAGES, UnpackedImages};
use self::network::{ComposeNetworkNamespace, OUTSIDE};
use self::third_party::ThirdPartyService;

/// The container whose network all others share.
const NETWORK: &str = "network";
/// The containers' files may be in memory. Reserving 1 GiB there takes longer than the first send waits.
const SMALL_LOG_FILES: &str = "mappedFileSizeCommitLog=67108864";

#[test]
#[ignore = "needs root and buildah"]
fn the_shop_of_the_compose_file_starts_from_its_images_and_works() {
    in_own_network("docker/compose.shop.yaml", start_and_walk);
}

#[test]
#[ignore = "needs root and buildah"]
fn the_demo_image_serves_its_pages_on_published_ports() {
    in_own_network("docker/compose.yaml", visit_demo);
}

#[test]
#[ignore = "needs root and buildah"]
fn the_broker_image_without_users_starts_only_with_mq_insecure() {
    in_own_network("docker/compose.broker.yaml", run_broker_without_users);
}

#[test]
#[ignore = "needs root and buildah"]
fn the_broker_image_enforces_the_user_that_its_volume_has() {
    in_own_network("docker/compose.broker.yaml", run_broker_with_user);
}

fn in_own_network(file: &'static str, test: impl AsyncFnOnce(&ComposeFile) + Send + 'static) {
    let network = ComposeNetworkNamespace::create();
    // Only this thread enters it, so that other tests keep their network.
    let containers = std::thread::spawn(move || {
        network.enter();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(test(&ComposeFile::read(&workspace().join(file))));
    });
    containers.join().unwrap();
}

/// Starts the image as `docker run` does, without the choices of the compose file.
async fn run_broker_without_users(compose: &ComposeFile) {
    let images = UnpackedImages::build(compose);
    images.set_for_broker(SMALL_LOG_FILES);
    assert_refuses(&images, "checkback/mq").await;

    let mut broker = ComposeService::from_image("checkback/mq");
    broker.environment.insert("MQ_INSECURE".to_owned(), "true".to_owned());
    let mut open = images.start("open".to_owned(), &broker);
    images.until_others_can_start(&mut open, &broker).await;
}

async fn run_broker_with_user(compose: &ComposeFile) {
    let images = UnpackedImages::build(compose);
    images.set_for_broker(SMALL_LOG_FILES);
    let broker = ComposeService::from_image("checkback/mq");
    let add_user = ["mq", "user", "add", "admin", "--super"].map(Into::into).to_vec();
    let status = images.program("add".to_owned(), &broker, add_user).start(images.log()).unwrap().wait().await.unwrap();
    assert!(status.success(), "{}", images.logged());
    let mut secured = images.start("secured".to_owned(), &broker);
    images.until_others_can_start(&mut secured, &broker).await;
    eventually("the banner has both modes", async || {
        images.logged().contains("authentication enforcing, TLS enforcing")
    })
    .await;
}

/// Checks that the image ends with an error if it gets neither a command nor a variable.
async fn assert_refuses(images: &UnpackedImages, image: &str) {
    let mut process = images.start("refused".to_owned(), &ComposeService::from_image(image));
    let status = eventually(format!("{image} ends"), async || process.try_wait().unwrap()).await;
    assert!(!status.success(), "{}", images.logged());
    eventually("the error names the choice", async || images.logged().to_lowercase().contains("insecure")).await;
}

async fn visit_demo(compose: &ComposeFile) {
    let images = UnpackedImages::build(compose);
    assert_refuses(&images, "checkback/demo").await;
    let service = &compose.services["demo"];
    let mut demo = images.start("demo".to_owned(), service);
    let client = shop_platform::http::http_client_builder().no_proxy().build().unwrap();
    let get = async |port: u16, path: &str| {
        let response = client.get(format!("http://{OUTSIDE}:{port}{path}")).send().await.ok()?;
        response.error_for_status().ok()?.text().await.ok()
    };
    // A health check starts a program, so many of them would slow down what they wait for.
    images.until(&mut demo, async || get(8080, "/demo").await.is_some()).await;
    images.until_others_can_start(&mut demo, service).await;
    for port in service.published_ports() {
        let page = get(port, "/").await.unwrap_or_else(|| panic!("port {port} has no page\n{}", images.logged()));
        assert!(page.contains("<script"), "port {port} serves a program without pages: {page}");
    }
    // The home page's commands need the image's shell and curl.
    let settings: serde_json::Value = serde_json::from_str(&get(8080, "/demo").await.unwrap()).unwrap();
    let commands = ["sh", "-ec", settings["paying_commands"].as_str().unwrap()].map(Into::into).to_vec();
    let status =
        images.program("paste".to_owned(), service, commands).start(images.log()).unwrap().wait().await.unwrap();
    assert!(status.success(), "{}", images.logged());
}

async fn start_and_walk(compose: &ComposeFile) {
    // The shop's broker stands for the one of the small file, so that this needs no start of its own.
    let alone = &ComposeFile::read(&workspace().join("docker/compose.broker.yaml")).services["broker"];
    assert!(alone.runs_like(&compose.services["broker"]), "the two compose files start different brokers");
    let images = UnpackedImages::build(compose);
    for image in compose.own_images() {
        check_image(&images, image);
    }
    images.set_for_broker(SMALL_LOG_FILES);
    let _running = start(compose, &images).await;
    for port in [compose.services[NETWORK].published_ports(), alone.published_ports()].concat() {
        let connected = TcpStream::connect((OUTSIDE, port)).await;
        assert!(connected.is_ok(), "port {port} is published, but nothing listens there: {connected:?}");
    }
    let walk = ["seckill-demo", "walk", "--buyers=200"].map(Into::into).to_vec();
    let walk = images.program("walk".to_owned(), &compose.services["products"], walk);
    let status = walk.start(images.log()).unwrap().wait().await.unwrap();
    assert!(status.success(), "{}", images.logged());
}

/// Starts all services in the order of their dependencies. They end when they are dropped.
async fn start(compose: &ComposeFile, images: &UnpackedImages) -> (Vec<Process>, Vec<ThirdPartyService>) {
    let mut started = BTreeSet::from([NETWORK.to_owned()]);
    let (mut processes, mut others) = (Vec::new(), Vec::new());
    while started.len() < compose.services.len() {
        let next = compose.next(&started);
        assert!(!next.is_empty(), "services wait for each other; only these have started: {started:?}");
        let (ours, theirs): (Vec<_>, Vec<_>) =
            next.iter().partition(|(_, service)| IMAGES.contains(&service.image.as_str()));
        let mut starting: Vec<_> =
            ours.into_iter().map(|(name, service)| (images.start(name.clone(), service), service)).collect();
        for (_, service) in theirs {
            others.push(ThirdPartyService::start(service, images.log()).await);
        }
        for (process, service) in &mut starting {
            images.until_others_can_start(process, service).await;
        }
        processes.extend(starting.into_iter().map(|(process, _)| process));
        started.extend(next.into_keys());
    }
    (processes, others)
}

fn check_image(images: &UnpackedImages, image: &str) {
    let configuration = images.configuration(image);
    // Kubernetes can only verify a numeric user.
    let user = configuration["User"].as_str().unwrap().split(':').next().unwrap();
    assert!(user.parse::<u32>().is_ok_and(|user| user > 0), "{image} runs as {user:?}");
    assert!(configuration["Volumes"].get("/var/lib/checkback").is_some(), "the data of {image} is in no volume");
    let program = image.rsplit('/').next().unwrap();
    assert_eq!(configuration["Labels"]["org.opencontainers.image.title"], program);
    let with_symbols = std::fs::metadata(workspace_binary(program).unwrap()).unwrap().len();
    let added = images.added_bytes(image);
    assert!(
        added < with_symbols,
        "{image} adds {added} bytes to its base, and the program has {with_symbols} with all symbols"
    );
}
