//! Reads the directives and the start command of a unit from the text of its files.

use std::collections::BTreeMap;

use super::flags::is_comment;
use super::model::Service;
use crate::hosts::command::PROGRAM;
use crate::start_command::compose::{self, Compose, ComposeCommand};
use crate::start_command::{Arguments, Environment, split};

/// A directive or another line of a unit, with its continuation lines.
pub(super) struct Line {
    pub(super) number: usize,
    pub(super) text: String,
}

impl Line {
    /// Splits the text of a unit into lines. A line that ends with a backslash goes on in the next.
    pub(super) fn parse_all(text: &str) -> Vec<Self> {
        let mut lines = Vec::<Self>::new();
        let mut continues = false;
        for (index, text) in text.split_inclusive('\n').enumerate() {
            match lines.last_mut() {
                Some(line) if continues => line.text.push_str(text),
                _ => lines.push(Self { number: index + 1, text: text.to_owned() }),
            }
            // A comment neither begins nor ends a continuation.
            if !is_comment(text) {
                continues = text.trim_end().ends_with('\\');
            }
        }
        lines
    }

    pub(super) fn directive(&self) -> Option<(&str, &str)> {
        if is_comment(&self.text) {
            return None;
        }
        let (key, value) = self.text.split_once('=')?;
        Some((key.trim(), value.trim()))
    }

    pub(super) fn value(&self, wanted: &str) -> Option<&str> {
        self.directive().filter(|(key, _)| *key == wanted).map(|(_, value)| value)
    }
}

impl Service {
    /// Returns every value of a directive in order, with its file and line.
    fn directive_values(&self, key: &str) -> Vec<(String, String)> {
        let mut values = Vec::new();
        for unit in &self.units {
            for line in Line::parse_all(&unit.text) {
                if let Some(value) = line.value(key) {
                    values.push((value.to_owned(), format!("{}:{}", unit.path, line.number)));
                }
            }
        }
        values
    }

    pub(super) fn compose(&self) -> Option<Compose> {
        self.compose_file.as_ref().map(|file| Compose::parse(&file.text))
    }

    /// Returns the words of the start command, with its variables expanded. In a container, its paths are the
    /// container's.
    pub(super) fn command(&self) -> Vec<String> {
        let mut environment = Environment::default();
        for (value, _) in self.directive_values("Environment") {
            // A unit spells a percent sign as `%%`.
            environment.assign(split(&value.replace("%%", "%")));
        }
        for file in &self.environments {
            environment.read_file(&file.text);
        }

        match self.compose() {
            Some(file) => {
                file.command(&environment, self.container_environment.as_ref().map(|file| file.text.as_str()))
            }
            None => environment.expand(self.written_command()),
        }
    }

    /// Returns the words of the start command as they are written, with its variables unexpanded.
    pub(super) fn written_command(&self) -> Vec<String> {
        match self.compose() {
            Some(file) => file.written_command(),
            None => {
                // The last `ExecStart` is in effect. A unit spells a percent sign as `%%`.
                let (start, _) = self.directive_values("ExecStart").pop().unwrap_or_default();
                split(&start.replace("%%", "%"))
            }
        }
    }

    pub(super) fn arguments(&self) -> Arguments {
        Arguments::parse(&self.command())
    }

    /// Returns the flags with the paths and ports of the machine.
    pub(super) fn arguments_on_machine(&self) -> Arguments {
        match self.compose() {
            Some(file) => Arguments::parse(&file.mapping().command(&self.command())),
            None => self.arguments(),
        }
    }

    /// Returns the resource limits of the unit and of its container, each as `NAME=VALUE`.
    pub(super) fn limits(&self) -> Vec<String> {
        // A later directive replaces an earlier one, and an empty value removes the limit.
        let mut limits = BTreeMap::new();
        for line in self.units.iter().flat_map(|unit| Line::parse_all(&unit.text)) {
            if let Some((key, value)) = line.directive()
                && is_resource_limit(key)
            {
                limits.insert(key.to_owned(), value.to_owned());
            }
        }

        if let Some(file) = self.compose() {
            for key in compose::LIMITS {
                if let Some(value) = file.get(key) {
                    limits.insert(key.to_owned(), value.to_owned());
                }
            }
        }

        limits
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(key, value)| format!("{key}={value}"))
            .collect()
    }

    /// Returns the `WorkingDirectory` in effect, if it is absolute. Drops the `-` that lets it be missing.
    pub(super) fn working_directory(&self) -> Option<String> {
        let (path, _) = self.directive_values("WorkingDirectory").pop()?;
        Some(path.trim_start_matches('-').to_owned()).filter(|path| path.starts_with('/'))
    }

    /// Returns the files to which systemd writes the node's output. It does not create their directories.
    pub(super) fn output_files(&self) -> Vec<String> {
        // Such a value has the form `append:/path`.
        let values = ["StandardOutput", "StandardError"]
            .into_iter()
            .filter_map(|key| self.directive_values(key).pop());
        values
            .filter_map(|(value, _)| {
                Some(value.split_once(':')?.1.to_owned()).filter(|path| path.starts_with('/'))
            })
            .collect()
    }

    /// Returns the path of kwbase. Fails unless the unit runs it directly, or runs the installer's compose
    /// file.
    pub(super) fn program(&self) -> Result<String, String> {
        let (start, place) = self.directive_values("ExecStart").pop().ok_or("its unit has no ExecStart")?;
        if let Some(file) = self.compose()
            && ComposeCommand::starts_node(&start, self.working_directory().as_deref())
        {
            return file.check_may_be_copied().map(|()| compose::PROGRAM.to_owned());
        }

        let words = split(&start);
        // A leading `-` only tells systemd to ignore a failure.
        let program = words.first().map(|word| word.trim_start_matches('-')).unwrap_or_default();
        if program.starts_with('/') && Arguments::parse(&[program]).runs(PROGRAM) {
            return Ok(program.to_owned());
        }
        Err(format!(
            "{place} runs {program}, which is neither kwbase nor `docker-compose up` in {}",
            compose::DIRECTORY
        ))
    }

    /// Returns `PATH:LINE` of the first line in the service's files that contains `text`, for an error
    /// message. Skips comments. Without such a line, returns "its start command".
    pub(super) fn place_of(&self, text: &str) -> String {
        let files = self.units.iter().chain(&self.compose_file).chain(&self.environments);
        let place = files.chain(&self.container_environment).find_map(|file| {
            let index = file.text.lines().position(|line| !is_comment(line) && line.contains(text))?;
            Some(format!("{}:{}", file.path, index + 1))
        });
        place.unwrap_or_else(|| "its start command".to_owned())
    }
}

fn is_resource_limit(directive: &str) -> bool {
    ["Limit", "CPU", "AllowedCPUs", "Memory", "Tasks", "IO"].iter().any(|start| directive.starts_with(start))
}
