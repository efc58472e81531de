//! Installs KWDB on a bare host by copying a member, which is called the model.
//!
//! `model` reads the member, `recipe` derives the new host's files from it, `unit` adapts the service, and `target` changes the new host.
//! The contents of files stay in memory: they travel on standard input and output, and no type that holds them implements `Debug`.

mod flags;
mod model;
mod recipe;
mod target;
#[cfg(test)]
mod tests;
mod unit;

pub(crate) use target::Installer;
