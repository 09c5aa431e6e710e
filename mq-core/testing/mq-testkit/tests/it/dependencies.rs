//! Checks the dependencies in docs/ARCHITECTURE.md against `cargo metadata`. Fails if one points the other way.

use std::collections::{BTreeMap, BTreeSet};

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand};
use mq_testkit::process::cargo_command;

/// The workspace crates that each crate may use. A missing crate or another dependency is an error.
const ALLOWED_EDGES: &[(&str, &[&str])] = &[
    ("mq-protocol", &[]),
    ("mq-auth", &["mq-protocol"]),
    ("mq-filter", &[]),
    ("mq-files", &[]),
    ("mq-process", &[]),
    ("mq-net", &["mq-protocol", "mq-files"]),
    ("mq-http", &["mq-process", "mq-net"]),
    ("mq-grpc-api", &["mq-auth", "mq-net"]),
    ("mq-store", &["mq-protocol"]),
    ("mq-controller", &["mq-protocol", "mq-files", "mq-net"]),
    ("mq-namesrv", &["mq-protocol", "mq-auth", "mq-process", "mq-files", "mq-net", "mq-controller"]),
    ("mq-client", &["mq-protocol", "mq-auth", "mq-process", "mq-files", "mq-net"]),
    ("mq-admin", &["mq-protocol", "mq-auth", "mq-client"]),
    ("mq-bench", &["mq-protocol", "mq-auth", "mq-net", "mq-client", "mq-grpc-api"]),
    ("txn-coordinator", &["mq-protocol", "mq-store"]),
    ("mq-replica", &["mq-protocol", "mq-net", "mq-store"]),
    ("mq-tier", &["mq-protocol", "mq-process", "mq-store"]),
    (
        "mq-broker",
        &[
            "mq-protocol",
            "mq-auth",
            "mq-process",
            "mq-filter",
            "mq-files",
            "mq-net",
            "mq-store",
            "mq-replica",
            "mq-tier",
            "txn-coordinator",
        ],
    ),
    ("mq-grpc", &["mq-protocol", "mq-auth", "mq-process", "mq-net", "mq-broker", "mq-grpc-api"]),
    ("mq-console", &["mq-protocol", "mq-auth", "mq-net", "mq-http", "mq-client", "mq-admin"]),
    (
        "mq-server",
        &[
            "mq-protocol",
            "mq-auth",
            "mq-process",
            "mq-files",
            "mq-net",
            "mq-http",
            "mq-store",
            "mq-broker",
            "mq-grpc",
            "mq-namesrv",
            "mq-client",
            "mq-admin",
            "mq-bench",
            "mq-console",
            "txn-sdk",
            "txn-commands",
            "mq-crash-test",
        ],
    ),
    (
        "mq-crash-test",
        &[
            "mq-protocol",
            "mq-process",
            "mq-broker",
            "mq-grpc",
            "mq-client",
            "mq-admin",
            "txn-sdk",
            "txn-commands",
            EMBEDDED,
        ],
    ),
    ("database-url", &[]),
    ("txn-sdk", &["mq-protocol", "mq-auth", "mq-process", "mq-client"]),
    (
        "txn-commands",
        &["mq-protocol", "mq-files", "mq-net", "mq-http", "mq-client", "mq-admin", "txn-sdk", "database-url"],
    ),
    ("conformance", &[]),
    ("shop-platform", &["mq-process", "mq-net", "mq-http", "mq-client", "mq-admin", "txn-sdk", "database-url"]),
    ("shop-simulators", &["mq-net", "shop-platform"]),
    ("shop-analytics", &["mq-process", "txn-sdk", "shop-platform"]),
    (
        "order-service",
        &["mq-protocol", "mq-process", "mq-net", "mq-client", "mq-admin", "txn-sdk", "shop-platform", "shop-analytics"],
    ),
    ("flash-sale", &["mq-files", "mq-process", "mq-net", "mq-client", "mq-admin", "txn-sdk", "shop-platform"]),
    (
        "seckill-demo",
        &[
            "mq-bench",
            "mq-process",
            "mq-net",
            "mq-http",
            "mq-client",
            "mq-admin",
            "txn-sdk",
            "shop-platform",
            "shop-simulators",
            "order-service",
            "flash-sale",
        ],
    ),
    (
        "shop-lab",
        &[
            "mq-client",
            "mq-admin",
            "shop-analytics",
            "shop-platform",
            "shop-simulators",
            "order-service",
            "flash-sale",
            "seckill-demo",
            TESTKIT,
        ],
    ),
    (EMBEDDED, &["mq-protocol", "mq-auth", "mq-net", "mq-store", "mq-namesrv", "mq-broker", "mq-client"]),
    (SUPPORT, &["mq-protocol", "mq-net"]),
    (
        TESTKIT,
        &[
            SUPPORT,
            "mq-protocol",
            "mq-auth",
            "mq-net",
            "mq-store",
            "mq-broker",
            "mq-namesrv",
            "mq-client",
            "mq-admin",
            EMBEDDED,
            "mq-tier",
            "txn-sdk",
        ],
    ),
    (LAB, &[SUPPORT, "mq-protocol", "mq-grpc-api", "mq-net", "mq-client", "mq-admin", "mq-bench", "txn-sdk", TESTKIT]),
    (COMPATIBILITY, &[]),
    (BENCHMARKS, &[SUPPORT, "mq-protocol", "mq-client", "mq-admin", "mq-bench", "txn-sdk", TESTKIT, LAB]),
];

/// The tests of every crate may use it.
const SUPPORT: &str = "mq-test-support";
/// It gives the tests of any service a broker.
const EMBEDDED: &str = "mq-embedded";
/// The test kit has real processes and databases. Only tests and lab crates may depend on it.
const TESTKIT: &str = "mq-testkit";
/// The system tests and the compatibility tests may use every crate.
const LAB: &str = "mq-lab";
const COMPATIBILITY: &str = "mq-compatibility";
const BENCHMARKS: &str = "mq-benchmarks";

/// Dependencies of tests that intentionally point the other way: the tests of both clients use a broker in their process, and
/// the model of a replica group uses the controller's rules. The console's tests give their broker a small disk.
/// The tests of the client, the SDK and the relay inspect the broker with the admin client.
/// The conformance suite uses the lab's replica group, and sends the shop's ORDER_PAID to the examples.
/// The tests of the gRPC front end share topics with the remoting client.
/// The tests of the program `mq` call it through gRPC.
/// The order service's tests run the simulated third parties.
/// The flash sale's tests run the order service, and use the launcher's nginx and load generator.
const TEST_EDGES: &[(&str, &[&str])] = &[
    ("mq-client", &["mq-store", "mq-admin"]),
    ("mq-admin", &["mq-broker", "mq-namesrv", "mq-net"]),
    ("txn-sdk", &["mq-net", "mq-admin"]),
    ("conformance", &[LAB, "mq-protocol", "mq-net", "mq-client", "mq-admin", "txn-sdk", "shop-platform"]),
    ("mq-console", &["mq-store"]),
    ("mq-server", &["mq-grpc-api"]),
    ("mq-replica", &["mq-controller"]),
    ("order-service", &["shop-simulators"]),
    ("flash-sale", &["order-service", "seckill-demo"]),
    ("mq-broker", &["mq-namesrv"]),
    ("mq-grpc", &["mq-store", "mq-client", "mq-admin"]),
];

/// Crates that a crate must not use: (crate, names).
const FORBIDDEN_EDGES: &[(&str, &[&str])] = &[
    ("mq-protocol", &["tokio", "memmap2", "rustix"]),
    ("mq-auth", &["tokio", "rustix"]),
    ("mq-filter", &["tokio", "bytes", "serde"]),
    ("mq-files", &["tokio", "serde"]),
    ("mq-store", &["tokio"]),
    ("txn-coordinator", &["tokio"]),
    ("txn-sdk", &["axum", "redis", "mq-admin"]),
    ("shop-platform", &["redis"]),
    ("order-service", &["redis"]),
];

/// A user's tests compile all of these packages.
const MAX_EMBEDDED_PACKAGES: usize = 130;

struct DependencyEdge {
    from: String,
    to: String,
    kind: DependencyKind,
}

fn metadata() -> Metadata {
    MetadataCommand::new().no_deps().other_options(["--offline".to_owned()]).exec().expect("cargo metadata succeeds")
}

fn edges(metadata: &Metadata) -> impl Iterator<Item = DependencyEdge> {
    metadata.workspace_packages().into_iter().flat_map(|package| {
        package.dependencies.iter().map(|dependency| DependencyEdge {
            from: package.name.to_string(),
            to: dependency.name.clone(),
            kind: dependency.kind,
        })
    })
}

/// Describes every dependency that `allowed_edges` does not allow.
fn violations(edges: impl Iterator<Item = DependencyEdge>, members: &BTreeSet<String>) -> Vec<String> {
    let allowed_edges: BTreeMap<_, _> = ALLOWED_EDGES.iter().copied().collect();
    let test_edges: BTreeMap<_, _> = TEST_EDGES.iter().copied().collect();
    edges
        // A crate depends on itself to enable features for its tests.
        .filter(|edge| members.contains(&edge.to) && edge.from != edge.to)
        .filter(|edge| match edge.kind {
            // Tests may use any lower crate and the test kit.
            DependencyKind::Development => {
                ![SUPPORT, EMBEDDED, TESTKIT].contains(&edge.to.as_str())
                    && ![LAB, COMPATIBILITY].contains(&edge.from.as_str())
                    && !allowed(&allowed_edges, edge)
                    && !allowed(&test_edges, edge)
            }
            _ => !allowed(&allowed_edges, edge),
        })
        .map(|DependencyEdge { from, to, kind }| format!("{from} -> {to} ({kind})"))
        .collect()
}

fn allowed(allowed_edges: &BTreeMap<&str, &[&str]>, edge: &DependencyEdge) -> bool {
    allowed_edges.get(edge.from.as_str()).is_some_and(|targets| targets.contains(&edge.to.as_str()))
}

fn is_for_development(name: &str) -> bool {
    [SUPPORT, TESTKIT, BENCHMARKS].contains(&name) || name.ends_with("-lab")
}

/// Describes every edge from a shipped crate to the test kit or a lab crate. An indirect dependency has such an edge, too.
fn shipped_development_crates(edges: impl Iterator<Item = DependencyEdge>) -> Vec<String> {
    edges
        .filter(|edge| edge.kind != DependencyKind::Development)
        .filter(|edge| is_for_development(&edge.to) && !is_for_development(&edge.from))
        .map(|edge| format!("{} -> {}", edge.from, edge.to))
        .collect()
}

#[test]
fn crates_have_only_allowed_dependencies() {
    let metadata = metadata();
    let members: BTreeSet<String> =
        metadata.workspace_packages().iter().map(|package| package.name.to_string()).collect();
    let planned: BTreeSet<String> = ALLOWED_EDGES.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(members, planned, "a new crate needs an entry in ALLOWED_EDGES");
    let wrong = violations(edges(&metadata), &members);
    assert!(wrong.is_empty(), "dependencies that docs/ARCHITECTURE.md does not allow: {wrong:#?}");
}

#[test]
fn crates_have_no_forbidden_dependencies() {
    let wrong: Vec<_> = edges(&metadata())
        .filter(|edge| edge.kind != DependencyKind::Development)
        .filter(|edge| {
            FORBIDDEN_EDGES.iter().any(|(from, absent)| *from == edge.from && absent.contains(&edge.to.as_str()))
        })
        .map(|edge| format!("{} -> {}", edge.from, edge.to))
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn upward_dependency_is_reported() {
    let members: BTreeSet<String> = ALLOWED_EDGES.iter().map(|(name, _)| (*name).to_owned()).collect();
    let edge = |from: &str, to: &str, kind| DependencyEdge { from: from.into(), to: to.into(), kind };
    let edges = [
        edge("mq-store", "mq-broker", DependencyKind::Normal),
        edge("order-service", "mq-store", DependencyKind::Normal),
        edge("order-service", "mq-broker", DependencyKind::Development),
        edge("mq-broker", "mq-testkit", DependencyKind::Normal),
        edge("mq-broker", "mq-testkit", DependencyKind::Development),
        edge("mq-broker", "mq-store", DependencyKind::Normal),
        edge("mq-broker", "tokio", DependencyKind::Normal),
    ];
    let found = violations(edges.into_iter(), &members);
    assert_eq!(
        found,
        [
            "mq-store -> mq-broker (normal)",
            "order-service -> mq-store (normal)",
            "order-service -> mq-broker (dev)",
            "mq-broker -> mq-testkit (normal)",
        ]
    );
}

#[test]
fn shipped_crates_do_not_depend_on_development_crates() {
    let wrong = shipped_development_crates(edges(&metadata()));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn development_crate_is_found_when_shipped_crate_depends_on_it() {
    let edge = |from: &str, to: &str, kind| DependencyEdge { from: from.into(), to: to.into(), kind };
    let edges = [
        edge("mq-server", LAB, DependencyKind::Normal),
        edge("mq-client", TESTKIT, DependencyKind::Normal),
        edge("mq-client", TESTKIT, DependencyKind::Development),
        edge(LAB, TESTKIT, DependencyKind::Normal),
    ];
    assert_eq!(shipped_development_crates(edges.into_iter()), ["mq-server -> mq-lab", "mq-client -> mq-testkit"]);
}

#[test]
fn published_crates_depend_only_on_published_versions() {
    let metadata = metadata();
    // `publish = false` is an empty list of registries.
    let published = metadata.workspace_packages().into_iter().filter(|package| package.publish.is_none());
    let published: BTreeMap<String, _> = published.map(|package| (package.name.to_string(), package)).collect();
    assert!(published.contains_key("txn-sdk") && published.contains_key(EMBEDDED));
    for (name, package) in &published {
        let needed =
            package.dependencies.iter().filter(|it| it.path.is_some() && it.kind != DependencyKind::Development);
        for dependency in needed {
            let is_pinned = dependency.req.to_string() == format!("={}", package.version);
            assert!(
                is_pinned && published.contains_key(&dependency.name),
                "{name} needs {}: give it `publish = true`, and a version in the workspace's Cargo.toml",
                dependency.name
            );
        }
    }
}

/// Returns the name and the version of each package that a build with these arguments compiles.
fn compiled_packages(arguments: &str) -> BTreeSet<Vec<String>> {
    // `cargo metadata` would add the features that other crates of the workspace enable.
    let mut command = cargo_command();
    command.args(["tree", "--offline", "--edges", "normal,build", "--prefix", "none"]);
    let output = command.args(arguments.split_whitespace()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines().map(|line| line.split(' ').take(2).map(str::to_owned).collect()).collect()
}

/// Only the program `mq` and its crash test join the broker and the relay. The other crates of the broker are dependencies of these.
#[test]
fn broker_crates_know_no_database() {
    let packages = compiled_packages(
        "--all-features --package mq-grpc --package mq-namesrv --package mq-embedded --package mq-console --package mq-bench",
    );
    assert!(packages.iter().any(|package| package[0] == "mq-store"));
    for database in ["txn-sdk", "txn-commands", "sqlx-core", "sea-orm", "libsqlite3-sys"] {
        assert!(packages.iter().all(|package| package[0] != database), "a crate of the broker needs {database}");
    }
}

#[test]
fn demo_has_only_the_driver_of_sqlite() {
    // The packages of `make demo-build`.
    let packages = compiled_packages(
        "--no-default-features --features mq-testkit/faults --package mq-testkit --package mq-server \
         --package order-service --package flash-sale --package seckill-demo",
    );
    let has_package = |name: &str| packages.iter().any(|package| package[0] == name);
    assert_eq!(["sqlx-sqlite", "sqlx-postgres", "sqlx-mysql"].map(has_package), [true, false, false]);
}

#[test]
fn embedded_broker_needs_few_packages() {
    let packages = compiled_packages(&format!("--package {EMBEDDED}"));
    for optional in ["clap", "object_store", "openraft", "rcgen", "x509-parser"] {
        assert!(packages.iter().all(|package| package[0] != optional), "{EMBEDDED} needs {optional}");
    }
    assert!(packages.len() <= MAX_EMBEDDED_PACKAGES, "{EMBEDDED} needs {} packages", packages.len());
}
