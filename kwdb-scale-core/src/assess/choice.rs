//! What a caller can choose to make a finding go away.

use std::fmt;

/// An option or a setting that a cure suggests. See [`Remedy::Choose`](super::Remedy::Choose).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Choice {
    /// [`OldData::MoveAside`](crate::request::OldData::MoveAside).
    MoveOldData,
    /// [`OldData::Delete`](crate::request::OldData::Delete).
    DeleteOldData,
    /// [`Certificates::Issue`](crate::request::Certificates::Issue).
    IssueCertificates,
    /// [`Certificates::Archive`](crate::request::Certificates::Archive).
    ArchiveCertificates,
    /// [`Finish::LeaveDrained`](crate::request::Finish::LeaveDrained).
    LeaveDrained,
    /// The program that issues certificates, in the description of the cluster.
    IssuingProgram,
    /// Where the authority's private key lies, in the description of the cluster.
    AuthorityKey,
    /// The host on which commands run when no other can, in the description of the cluster.
    ControlHost,
    /// A host, in the description of the cluster.
    DescribeHost,
}

impl Choice {
    /// Every choice.
    pub const ALL: [Self; 9] = [
        Self::MoveOldData,
        Self::DeleteOldData,
        Self::IssueCertificates,
        Self::ArchiveCertificates,
        Self::LeaveDrained,
        Self::IssuingProgram,
        Self::AuthorityKey,
        Self::ControlHost,
        Self::DescribeHost,
    ];

    /// Returns the words that stand for it in cures.
    pub const fn words(self) -> &'static str {
        match self {
            Self::MoveOldData => "move the directory aside",
            Self::DeleteOldData => "delete its files",
            Self::IssueCertificates => "newly issued certificates",
            Self::ArchiveCertificates => "certificates from the CA archive",
            Self::LeaveDrained => "leave the node running",
            Self::IssuingProgram => "configure the kwbase that issues certificates there",
            Self::AuthorityKey => "configure the location of the CA's key",
            Self::ControlHost => "the control host",
            Self::DescribeHost => "add it to the configuration",
        }
    }
}

/// As [`words`](Choice::words): cures are written with it.
impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.words())
    }
}
