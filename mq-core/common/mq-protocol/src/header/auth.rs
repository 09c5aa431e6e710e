//! Requests about users and access lists: 3001 to 3010, and our own 7014 to 7017.

use bytestring::ByteString;

use super::headers;

headers! {
    /// AUTH_CREATE_USER (3001), AUTH_UPDATE_USER (3002), AUTH_DELETE_USER (3003) and AUTH_GET_USER (3004).
    UserName {
        username: ByteString = "username",
    }

    /// AUTH_LIST_USER (3005) and LIST_USER_DETAILS (7014).
    ListUsers {
        /// A part of the name.
        filter: Option<ByteString> = "filter",
    }

    /// AUTH_CREATE_ACL (3006), AUTH_UPDATE_ACL (3007) and AUTH_GET_ACL (3009).
    AclSubject {
        /// `User:NAME`.
        subject: ByteString = "subject",
    }

    /// AUTH_DELETE_ACL (3008).
    DeleteAcl {
        subject: ByteString = "subject",
        /// `Custom` if absent.
        policy_type: Option<ByteString> = "policyType",
        /// If it is absent, the whole access list is deleted.
        resource: Option<ByteString> = "resource",
    }

    /// AUTH_LIST_ACL (3010).
    ListAcls {
        subject_filter: Option<ByteString> = "subjectFilter",
        resource_filter: Option<ByteString> = "resourceFilter",
    }

    /// EXPLAIN_ACCESS (7015).
    ExplainAccess {
        username: ByteString = "username",
        /// For example `Topic:orders`.
        resource: ByteString = "resource",
        /// Actions with commas between them. One of them suffices.
        actions: ByteString = "actions",
        /// The user's IP address. If it is absent, the caller's address is used.
        source_ip: Option<ByteString> = "sourceIp",
    }

    /// The version of the user table that the sender has: in GET_USER_TABLE (7016), and in the responses to it and to
    /// REGISTER_USER_TABLE (7017).
    UserTableVersion {
        version: Option<u64> = "version",
    }

    /// REGISTER_USER_TABLE (7017). The body is the table, or empty to ask which version the name server has.
    RegisterUserTable {
        broker_name: ByteString = "brokerName",
        /// 0 for the master.
        broker_id: i64 = "brokerId",
        version: u64 = "version",
    }
}
