//! Installs KWDB on a bare host by copying a member, which is called the model.
//!
//! `model` reads the member and `service` parses its unit. `recipe` derives the new host's files, which
//! `unit` and `container` adapt. `obstacles` finds what is in their way, `installer` performs the actions,
//! and `copy` moves programs and images.
//!
//! The contents of files stay in memory: they travel on standard input and output, and no type that holds
//! them implements `Debug`.

mod container;
mod copy;
mod flags;
mod installer;
mod model;
mod obstacles;
mod own_flags;
mod pieces;
mod recipe;
mod remote;
mod rename;
mod service;
#[cfg(test)]
mod tests;
mod unit;

pub(crate) use installer::Installer;
pub(crate) use obstacles::before_start;
pub(crate) use remote::Remote;
