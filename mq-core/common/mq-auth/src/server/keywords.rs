//! The fixed words of users, access lists and settings. They are read in any case.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::error::UserError;

macro_rules! keywords {
    ($($(#[$meta:meta])* $name:ident($what:literal) { $($(#[$variant_meta:meta])* $variant:ident = $text:literal),+ $(,)? })+) => {$(
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        $(#[$meta])*
        pub enum $name { $($(#[$variant_meta])* #[serde(rename = $text)] $variant),+ }

        impl $name {
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text),+ }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl FromStr for $name {
            type Err = UserError;

            fn from_str(text: &str) -> Result<Self, UserError> {
                let found = [$(Self::$variant),+].into_iter().find(|word| word.as_str().eq_ignore_ascii_case(text.trim()));
                found.ok_or_else(|| UserError::invalid($what, text, &format!("use one of {}", [$($text),+].join(", "))))
            }
        }
    )+};
}

keywords! {
    /// Whether a server asks who its callers are.
    #[derive(Default)]
    AuthenticationMode("authentication mode") {
        /// Every request is allowed.
        #[default]
        Disabled = "disabled",
        /// Unsigned requests are accepted and counted. Signed requests are checked.
        Permissive = "permissive",
        Enforcing = "enforcing",
    }

    UserType("user type") {
        Normal = "Normal",
        /// Needs no access list, and manages users.
        Super = "Super",
    }

    UserStatus("user status") {
        Enabled = "enable",
        Disabled = "disable",
    }

    PolicyType("policy type") {
        Custom = "Custom",
        /// Applies only if no `Custom` entry matches.
        Default = "Default",
    }

    /// What an entry does to the requests that it matches. Apache calls it `decision`.
    Effect("decision") {
        Allow = "Allow",
        Deny = "Deny",
    }

    Action("action") {
        /// In an entry, matches every action.
        All = "All",
        Pub = "Pub",
        Sub = "Sub",
        Create = "Create",
        Update = "Update",
        Delete = "Delete",
        Get = "Get",
        List = "List",
    }

    ResourceType("resource type") {
        Cluster = "Cluster",
        /// Entries may name it, but no request needs it.
        Namespace = "Namespace",
        Topic = "Topic",
        Group = "Group",
    }
}
