//! Values that a shell would read differently from `broker.conf`. A guess could put a broker on an empty store.

use crate::security::Operator;

/// A path, and a word of the cause that the error names.
const PATHS: [(&str, &str); 6] = [
    ("\"/data/mq\"", "quotes"),
    ("'/data/mq'", "quotes"),
    ("/data/mq  # the big disk", "comment"),
    ("~/mq", "not expanded"),
    ("$HOME/store", "not expanded"),
    ("${user.home}/store", "not expanded"),
];

#[test]
fn ambiguous_path_in_broker_conf_is_rejected_with_its_cause() {
    let operator = Operator::new();
    for key in ["storePathRootDir", "tieredStoreFilePath", "tlsCaPath"] {
        for (path, cause) in PATHS {
            operator.configure(&format!("{key}={path}"));
            let error = operator.fail("user list -c @broker.conf");
            assert!(error.contains(key) && error.contains(cause), "{key}={path}: {error}");
        }
    }
}

#[test]
fn ambiguous_path_in_a_variable_is_rejected_with_its_cause() {
    let operator = Operator::new();
    for (command, variable) in [
        ("user list", "MQ_STORE"),
        ("user list", "MQ_CONF_storePathRootDir"),
        // The modes conflict, so a name server that accepted the path would end, too.
        ("namesrv --port 0 --authentication-mode enforcing --tls-mode disabled", "MQ_CONTROLLER"),
        ("namesrv --port 0 --authentication-mode enforcing --tls-mode disabled", "MQ_KV_CONFIG"),
    ] {
        for (path, cause) in PATHS {
            let (success, _, error) = operator.run_with(command, &[(variable, path)]);
            assert!(!success && error.contains(cause), "{variable}={path}: {error}");
        }
    }
}

#[test]
fn ambiguous_secret_is_rejected_without_being_shown() {
    let operator = Operator::new();
    for (secret, cause) in [("\"hunter2\"", "quotes"), ("hunter2 # of the archive", "comment")] {
        operator.configure(&format!("objectStoreAccessKey=id\nobjectStoreSecretKey={secret}"));
        let error = operator.fail("user list -c @broker.conf");
        assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn special_characters_inside_a_path_or_a_secret_are_literal() {
    let operator = Operator::new();
    let store = operator.path("bob's disk#2/~/$mq");
    let secrets = r#"objectStoreAccessKey=#id
        objectStoreSecretKey=$ecret
        initAuthenticationUser={"username":"admin","password":"a #1"}"#;
    operator.configure(&format!("storePathRootDir={}\n{secrets}", store.display()));
    operator.succeed("user add shop -c @broker.conf");
    assert!(store.join("config/auth/users.json").exists());
}
