//! Options and settings with which a caller can resolve a finding.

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
    /// Configure the program that issues certificates.
    IssuingProgram,
    /// Configure the location of the CA's private key.
    AuthorityKey,
    /// Configure the control host, which runs commands when no member's host can.
    ControlHost,
    /// Add a host to the configuration.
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

    /// Returns the phrase that cures use for this choice.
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

/// Writes [`words`](Choice::words).
impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.words())
    }
}
