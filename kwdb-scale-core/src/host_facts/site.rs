//! A host's answer to the question which cluster it reaches at the members' addresses.

use std::fmt;

use super::text;
use crate::topology::ClusterId;

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) enum SiteAnswer {
    /// Only our own scripts ask.
    #[default]
    NotAsked,
    Cluster(ClusterId),
    Failed(NoAnswer),
}

/// The reason why a host cannot name its cluster.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum NoAnswer {
    OwnerCannotRead,
    LoginCannotRead,
    NoCertificate,
    Silence,
    NoProgram,
}

impl SiteAnswer {
    /// Parses the output of `hosts/site/ask.sh`.
    pub(crate) fn parse(printed: &str) -> Self {
        Self::Failed(match printed.split_whitespace().next().unwrap_or_default() {
            "?owner" => NoAnswer::OwnerCannotRead,
            "?login" => NoAnswer::LoginCannotRead,
            "?certificate" => NoAnswer::NoCertificate,
            "?program" => NoAnswer::NoProgram,
            "" => NoAnswer::Silence,
            id => return Self::Cluster(ClusterId::new(text(id))),
        })
    }

    pub(crate) fn cluster(&self) -> Option<&ClusterId> {
        match self {
            Self::Cluster(id) => Some(id),
            Self::NotAsked | Self::Failed(_) => None,
        }
    }

    pub(crate) fn failure(&self) -> Option<NoAnswer> {
        match self {
            Self::Failed(why) => Some(*why),
            Self::NotAsked | Self::Cluster(_) => None,
        }
    }
}

impl NoAnswer {
    pub(crate) fn cure(self) -> &'static str {
        match self {
            Self::OwnerCannotRead => "give kwbase to the account that owns the certificates, or to root",
            Self::LoginCannotRead => "check the directory of certificates, and set sudo for the hosts",
            Self::NoCertificate => "put client.root.crt and client.root.key on the hosts",
            Self::Silence => {
                "check that the hosts have timeout, and that kwbase sql reaches a member from there"
            }
            Self::NoProgram => "name the path of kwbase as the program of the hosts",
        }
    }
}

impl fmt::Display for NoAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OwnerCannotRead => {
                "kwbase runs as the owner of its file, who cannot read root's client certificate or key"
            }
            Self::LoginCannotRead => "the login cannot read root's client certificate or key",
            Self::NoCertificate => "root's client certificate or key is missing",
            Self::Silence => "no member has answered its kwbase in time",
            Self::NoProgram => "kwbase was not found",
        })
    }
}
