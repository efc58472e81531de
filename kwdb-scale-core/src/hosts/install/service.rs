//! Reads the directives and the start command of a unit from the text of its files.

use std::collections::BTreeMap;

use super::flags::is_comment;
use super::model::{Service, Text};
use crate::hosts::command::PROGRAM;
use crate::start_command::compose::{self, Compose, ComposeCommand};
use crate::start_command::{Arguments, Environment, split};

/// A directive or another line of a unit, with its continuation lines.
pub(super) struct Line {
    pub(super) number: usize,
    pub(super) text: String,
}

impl Line {
    pub(super) fn parse_all(text: &str) -> Vec<Self> {
        let (mut lines, mut continues) = (Vec::<Self>::new(), false);
        for (index, text) in text.split_inclusive('\n').enumerate() {
            match lines.last_mut().filter(|_| continues) {
                Some(line) => line.text.push_str(text),
                None => lines.push(Self { number: index + 1, text: text.to_owned() }),
            }
            if !is_comment(text) {
                continues = text.trim_end().ends_with('\\');
            }
        }
        lines
    }

    pub(super) fn directive(&self) -> Option<(&str, &str)> {
        let (key, value) = self.text.split_once('=').filter(|_| !is_comment(&self.text))?;
        Some((key.trim(), value.trim()))
    }

    pub(super) fn value(&self, wanted: &str) -> Option<&str> {
        self.directive().filter(|(key, _)| *key == wanted).map(|(_, value)| value)
    }
}

impl Service {
    /// Returns every value of a directive in order, with its file and line.
    fn values(&self, key: &str) -> Vec<(String, String)> {
        let of = |unit: &Text| {
            let found =
                |line: Line| Some((line.value(key)?.to_owned(), format!("{}:{}", unit.path, line.number)));
            Vec::from_iter(Line::parse_all(&unit.text).into_iter().filter_map(found))
        };
        self.units.iter().flat_map(of).collect()
    }

    /// Returns the compose file, if the unit runs one.
    pub(super) fn compose(&self) -> Option<Compose> {
        self.compose_file.as_ref().map(|file| Compose::parse(&file.text))
    }

    /// Returns the words of the start command, with its variables expanded. In a container, its paths are the container's.
    pub(super) fn command(&self) -> Vec<String> {
        let mut environment = Environment::default();
        self.values("Environment")
            .iter()
            .for_each(|(value, _)| environment.assign(split(&value.replace("%%", "%"))));
        self.environments.iter().for_each(|file| environment.read_file(&file.text));
        match self.compose() {
            Some(file) => {
                file.command(&environment, self.container_environment.as_ref().map(|file| file.text.as_str()))
            }
            None => environment.expand(self.written_command()),
        }
    }

    /// Returns the words of the start command without the values of its variables.
    pub(super) fn written_command(&self) -> Vec<String> {
        match self.compose() {
            Some(file) => file.written_command(),
            None => split(&self.values("ExecStart").pop().unwrap_or_default().0.replace("%%", "%")),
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
        let is_limit = |key: &str| {
            ["Limit", "CPU", "AllowedCPUs", "Memory", "Tasks", "IO"]
                .iter()
                .any(|start| key.starts_with(start))
        };
        let mut limits = BTreeMap::new();
        for line in self.units.iter().flat_map(|unit| Line::parse_all(&unit.text)) {
            limits.extend(
                line.directive()
                    .filter(|(key, _)| is_limit(key))
                    .map(|(key, value)| (key.to_owned(), value.to_owned())),
            );
        }
        if let Some(file) = self.compose() {
            limits.extend(
                compose::LIMITS
                    .into_iter()
                    .filter_map(|key| Some((key.to_owned(), file.get(key)?.to_owned()))),
            );
        }
        limits
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(key, value)| format!("{key}={value}"))
            .collect()
    }

    pub(super) fn working_directory(&self) -> Option<String> {
        let (path, _) = self.values("WorkingDirectory").pop()?;
        Some(path.trim_start_matches('-').to_owned()).filter(|path| path.starts_with('/'))
    }

    /// Returns the files to which systemd writes the node's output. It does not create their directories.
    pub(super) fn output_files(&self) -> Vec<String> {
        let values = ["StandardOutput", "StandardError"].into_iter().filter_map(|key| self.values(key).pop());
        values
            .filter_map(|(value, _)| {
                Some(value.split_once(':')?.1.to_owned()).filter(|path| path.starts_with('/'))
            })
            .collect()
    }

    /// Returns the path of kwbase. Fails unless the unit runs it directly, or runs the installer's compose file.
    pub(super) fn program(&self) -> Result<String, String> {
        let (start, place) = self.values("ExecStart").pop().ok_or("its unit has no ExecStart")?;
        if let Some(file) = self
            .compose()
            .filter(|_| ComposeCommand::starts_node(&start, self.working_directory().as_deref()))
        {
            return file.check_may_be_copied().map(|()| compose::PROGRAM.to_owned());
        }
        let words = split(&start);
        let program = words.first().map(|word| word.trim_start_matches('-')).unwrap_or_default();
        if program.starts_with('/') && Arguments::parse(&[program]).runs(PROGRAM) {
            return Ok(program.to_owned());
        }
        Err(format!(
            "{place} runs {program}, which is neither kwbase nor `docker-compose up` in {}",
            compose::DIRECTORY
        ))
    }

    /// Returns the file and the line that contain `text`.
    pub(super) fn place_of(&self, text: &str) -> String {
        let files = self.units.iter().chain(&self.compose_file).chain(&self.environments);
        let place = files.chain(&self.container_environment).find_map(|file| {
            let index = file.text.lines().position(|line| !is_comment(line) && line.contains(text))?;
            Some(format!("{}:{}", file.path, index + 1))
        });
        place.unwrap_or_else(|| "its start command".to_owned())
    }
}
