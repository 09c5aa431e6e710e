//! Checks that the page for gRPC clients shows the programs that the tests of mq-compatibility run.

use std::fs;

use mq_test_support::workspace;

const QUICKSTARTS: [&str; 4] =
    ["java/Quickstart.java", "go/quickstart/main.go", "python/quickstart.py", "rust/quickstart/main.rs"];

#[test]
fn the_grpc_page_shows_each_quickstart_as_it_is() {
    let page = fs::read_to_string(workspace().join("docs/how-to/grpc.md")).unwrap();
    let blocks: Vec<_> = page.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n')).collect();
    for file in QUICKSTARTS {
        let program =
            fs::read_to_string(workspace().join("mq-core/testing/mq-compatibility/clients/grpc").join(file)).unwrap();
        assert!(blocks.iter().any(|(_language, code)| *code == program), "copy {file} into the page");
    }
}
