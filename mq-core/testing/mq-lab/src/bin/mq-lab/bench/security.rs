//! `security`: what TLS and signatures cost, and what strangers can take from an honest client. Apache's broker and ours get the
//! same certificate, the same user and the same load.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use mq_admin::Admin;
use mq_bench::goals::{Goal, Measurement, print_and_check};
use mq_bench::options::TargetOptions;
use mq_bench::statistics::{SamplesByMetric, alternating_order};
use mq_client::{ClientOptions, Credentials, SecurityOptions, TlsConnector};
use mq_net::{Connector, RpcClient};
use mq_protocol::body::{AclInfo, Password, PolicyEntryInfo, PolicyInfo, UserInfo};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::SendMessage;
use mq_testkit::security::TestSecurity;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::scenarios::{self, LOAD, timed};
use super::servers::{ApacheServer, BenchmarkServer, CheckbackServer, directory};

const TOPIC: &str = "bench-send";
/// A normal user with Pub on [`TOPIC`]. A Super user would skip the access list.
const USER: &str = "producer";
const WARMUP_SECONDS: f64 = 0.5;
/// Each stranger makes one handshake, and then tries wrong signatures.
const STRANGERS_PER_SECOND: u32 = 200;
const SIGNATURES_PER_STRANGER: u32 = 5;
/// Limit of each of a stranger's steps, and of each request that creates the user.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
pub(crate) struct SecurityBenchOptions {
    /// Runs of each broker; the table has their medians.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    runs: u16,
    /// Seconds that each run is measured.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Seconds of load before Apache's first run, in which its JVM compiles.
    #[arg(long, default_value_t = 30.0)]
    warmup: f64,
    /// The flushDiskType of all brokers.
    #[arg(long, default_value = "SYNC_FLUSH", value_parser = ["SYNC_FLUSH", "ASYNC_FLUSH"])]
    flush: String,
    /// Measures only this comparison.
    #[arg(long)]
    only: Option<Comparison>,
    /// Where the brokers keep their files while they run.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Comparison {
    /// Sends a second, beside Apache's broker with TLS and ACL 2.0.
    Apache,
    /// CPU time of a send, beside our broker without TLS and users.
    Cpu,
    /// Sends a second and memory while strangers try wrong signatures, beside a run without them.
    Strangers,
}

/// How our broker runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Setup {
    Secured,
    Open,
    WithStrangers,
}

pub(crate) fn compare(options: &SecurityBenchOptions) -> Result<()> {
    let includes = |comparison| options.only.is_none_or(|only| only == comparison);
    let certificates = directory(&options.dir)?;
    let security = TestSecurity::new(certificates.path())?;
    // Its JVM takes processor time while it idles, so it ends before ours start.
    let apache = includes(Comparison::Apache).then(|| measure_apache(options, &security)).transpose()?;

    let mut setups = vec![Setup::Secured];
    setups.extend(includes(Comparison::Cpu).then_some(Setup::Open));
    setups.extend(includes(Comparison::Strangers).then_some(Setup::WithStrangers));
    let mut samples = <[SamplesByMetric; 3]>::default();
    for (turn, index) in alternating_order(options.runs.into(), setups.len()).enumerate() {
        eprintln!("our broker, run {} of {}", turn / setups.len() + 1, options.runs);
        measure_ours(options, &security, setups[index], &mut samples[setups[index] as usize])?;
    }
    let [secured, open, with_strangers] = &samples;

    let mut rows = Vec::new();
    if let Some(apache) = apache {
        let row = Measurement::new("sends a second with TLS and signatures, beside Apache's", secured.median("rate"));
        rows.push(row.with_reference(apache.median("rate")).with_goal(Goal::RatioAtLeast(5.0)));
    }
    if includes(Comparison::Cpu) {
        let name = "µs of CPU for a send with TLS and signatures, beside one without";
        let row = Measurement::paired(name, secured.values("cpu"), open.values("cpu"));
        rows.push(row.with_goal(Goal::RatioAtMost(1.6)));
    }
    if includes(Comparison::Strangers) {
        rows.extend(stranger_rows(with_strangers, secured));
    }
    print_and_check(&rows)
}

fn stranger_rows(with_strangers: &SamplesByMetric, alone: &SamplesByMetric) -> [Measurement; 4] {
    let memory = |name, of: &SamplesByMetric| Measurement::paired(name, of.values("after"), of.values("before"));
    let strangers = format!("handshakes a second, each followed by {SIGNATURES_PER_STRANGER} wrong signatures");
    [
        Measurement::paired(
            "sends a second with strangers, beside none",
            with_strangers.values("rate"),
            alone.values("rate"),
        )
        .with_goal(Goal::RatioAtLeast(0.7)),
        // The other rows mean little if the strangers fell behind.
        Measurement::new(strangers, with_strangers.median("strangers"))
            .with_goal(Goal::AtLeast(0.9 * f64::from(STRANGERS_PER_SECOND))),
        memory("anonymous MiB after a run with strangers, beside before it", with_strangers)
            .with_goal(Goal::AtMost(256.0)),
        memory("anonymous MiB after a run without strangers, beside before it", alone),
    ]
}

fn measure_apache(options: &SecurityBenchOptions, security: &TestSecurity) -> Result<SamplesByMetric> {
    eprintln!("Apache's broker");
    let mut broker = ApacheServer::new(&options.dir, &options.flush)?.secured(security);
    broker.start()?;
    let target = add_user(&broker, security)?;
    let mut samples = SamplesByMetric::default();
    for run in 0..options.runs {
        send(&target, options.seconds, if run == 0 { options.warmup } else { WARMUP_SECONDS }, &mut samples)?;
    }
    broker.stop()?;
    Ok(samples)
}

/// Makes one run on fresh files.
fn measure_ours(
    options: &SecurityBenchOptions,
    security: &TestSecurity,
    setup: Setup,
    samples: &mut SamplesByMetric,
) -> Result<()> {
    let mut broker = match setup {
        Setup::Open => CheckbackServer::new(&options.dir, &options.flush)?,
        Setup::Secured | Setup::WithStrangers => CheckbackServer::secured(&options.dir, &options.flush, security)?,
    };
    broker.start()?;
    let target = if setup == Setup::Open { broker.target(TOPIC)? } else { add_user(&broker, security)? };
    // The first sends allocate buffers, which must not count as the strangers' memory.
    send(&target, WARMUP_SECONDS, WARMUP_SECONDS, &mut SamplesByMetric::default())?;
    samples.record("before", broker.anonymous_mib()?);
    let mut run = || send(&target, options.seconds, WARMUP_SECONDS, samples);
    if setup == Setup::WithStrangers {
        let per_second = with_strangers(&target, run)?;
        samples.record("strangers", per_second);
    } else {
        run()?;
    }
    samples.record("after", broker.anonymous_mib()?);
    broker.stop()
}

fn send(target: &TargetOptions, seconds: f64, warmup: f64, samples: &mut SamplesByMetric) -> Result<()> {
    let report = scenarios::run(&scenarios::send(target.clone(), LOAD, 1, timed(seconds, warmup)))?;
    // A busy broker may reject some sends. One that rejects all has the wrong user.
    if report.messages == 0 {
        report.check()?;
    }
    samples.record("rate", report.messages_per_second);
    samples.record("cpu", report.cpu_us_per_message());
    Ok(())
}

/// Creates [`USER`] with the requests that both brokers know, and returns the target that sends as this user.
fn add_user(broker: &impl BenchmarkServer, security: &TestSecurity) -> Result<TargetOptions> {
    let tls = SecurityOptions::default().tls(TlsConnector::from_ca_file(&security.ca)?);
    let signed_by = |user: &str| tls.clone().credentials(Credentials::new(user, TestSecurity::secret(user)));
    let password = Some(Password(TestSecurity::secret(USER)));
    let user = UserInfo { username: USER.into(), password, user_type: Some("Normal".into()), user_status: None };
    let entry = PolicyEntryInfo {
        resource: format!("Topic:{TOPIC}"),
        actions: vec!["Pub".into()],
        source_ips: Vec::new(),
        decision: "Allow".into(),
    };
    let policies = vec![PolicyInfo { policy_type: None, entries: vec![entry] }];
    let address = broker.address().to_string();
    let mut client = ClientOptions::new(&address).security(signed_by(TestSecurity::ADMIN));
    client.request_timeout = TIMEOUT;
    client.connect_timeout = TIMEOUT;
    mq_bench::block_on(async {
        let users = Admin::new(client)?.users_at(&address);
        users.create_user(&user).await.all()?;
        users.create_acl(&AclInfo { subject: format!("User:{USER}"), policies }).await.all()?;
        Ok(())
    })
    .with_context(|| format!("cannot create the user {USER} at {address}"))?;
    Ok(TargetOptions { security: signed_by(USER), ..broker.target(TOPIC)? })
}

/// Runs `work` while another thread plays the strangers. Returns how many of them finished in a second.
fn with_strangers(target: &TargetOptions, work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let stop = CancellationToken::new();
    std::thread::scope(|scope| {
        let stop_guard = stop.clone().drop_guard();
        let strangers = scope.spawn(|| mq_bench::block_on(run_strangers(target, &stop)));
        work()?;
        drop(stop_guard);
        strangers.join().expect("the strangers do not panic")
    })
}

/// Starts strangers at a fixed rate, whether or not the earlier ones have finished.
async fn run_strangers(target: &TargetOptions, stop: &CancellationToken) -> Result<f64> {
    let connector = target.security.connector(&target.addr)?.timeout(TIMEOUT);
    // They use the honest user's name, so a limit that locked this user out would show.
    let mut guess = Command::request(request::SEND_MESSAGE_V2).with_body(vec![b'x'; LOAD.size]);
    SendMessage::new("stranger".into(), TOPIC.into()).encode_v2(&mut guess.ext);
    Credentials::new(USER, "a wrong secret").sign(&mut guess);

    let began = Instant::now();
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / STRANGERS_PER_SECOND);
    let mut running = JoinSet::new();
    let mut finished = 0_u32;
    // The honest client has 127.0.0.1.
    for host in (2..=254).cycle().take_while(|_| !stop.is_cancelled()) {
        ticks.tick().await;
        let connector = connector.clone().source_address(Ipv4Addr::new(127, 0, 0, host).into());
        running.spawn_local(try_signatures(connector, target.addr.clone(), guess.clone()));
        while let Some(outcome) = running.try_join_next() {
            outcome?.context("a stranger failed")?;
            finished += 1;
        }
    }
    Ok(f64::from(finished) / began.elapsed().as_secs_f64())
}

async fn try_signatures(connector: Connector, address: String, guess: Command) -> Result<()> {
    let mut client = RpcClient::connect(&connector, address).await?.with_timeout(TIMEOUT);
    for _ in 0..SIGNATURES_PER_STRANGER {
        let code = client.exchange(guess.clone()).await?.code;
        ensure!(code == response::NO_PERMISSION, "a wrong signature got the code {code}");
    }
    Ok(())
}
