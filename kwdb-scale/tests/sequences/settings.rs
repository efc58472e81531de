//! Invariant 3 for settings: each is as at the start, unless the user knows that it is not.

use std::collections::BTreeMap;

use kwdb_scale::core::policy::{LOAD_BASED, SETTINGS, TIME_BUDGET};
use kwdb_scale::sim::World;

use crate::Checked;
use crate::probe::OperationId;

#[derive(Debug, Default)]
pub(crate) struct Settings(BTreeMap<&'static str, Setting>);

/// The time for which the user wants a value that an operation writes.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Term {
    Temporary,
    Permanent,
}

#[derive(Debug)]
struct Setting {
    at_start: Option<String>,
    now: Value,
    /// The value that each operation has overwritten and not restored.
    overwritten: BTreeMap<OperationId, Value>,
    last_writer: Option<OperationId>,
}

#[derive(Clone, Debug)]
struct Value {
    /// The row of `system.settings`, which is exact.
    stored: Option<String>,
    is_excused: bool,
}

impl Settings {
    pub(crate) fn read(world: &World) -> Self {
        let mut settings = BTreeMap::new();
        for name in SETTINGS.into_iter().chain([TIME_BUDGET, LOAD_BASED]) {
            let at_start = stored_value(world, name);
            let now = Value { stored: at_start.clone(), is_excused: false };
            settings.insert(name, Setting { at_start, now, overwritten: BTreeMap::new(), last_writer: None });
        }
        Self(settings)
    }

    /// Notes that an operation has written a setting. That ends its excuse, unless the user has asked for the
    /// value to stay, or the operation puts back exactly an excused value that it found.
    pub(crate) fn note_write(&mut self, world: &World, name: &str, by: &OperationId, term: Term) {
        let setting = self.0.get_mut(name).expect("the test watches every setting that operations change");
        let found = setting.overwritten.remove(by).unwrap_or_else(|| setting.now.clone());
        let stored = stored_value(world, name);
        setting.last_writer = Some(by.clone());

        if stored == found.stored {
            setting.now = found;
        } else {
            setting.now = Value { stored, is_excused: term == Term::Permanent };
            setting.overwritten.insert(by.clone(), found);
        }
    }

    /// Notes a value that was not set by an operation, and that every later one must keep.
    pub(crate) fn note_foreign_write(&mut self, world: &World, name: &str) {
        let setting = self.0.get_mut(name).unwrap();
        setting.at_start = stored_value(world, name);
        setting.last_writer = None;
        setting.now = Value { stored: setting.at_start.clone(), is_excused: false };
    }

    /// Excuses a setting that an operation says it has not restored.
    pub(crate) fn excuse(&mut self, name: &str) {
        let setting = self.0.get_mut(name).unwrap();
        setting.now.is_excused = true;

        // The other operator has overwritten the value of the operation that ends, and will put it back.
        for value in setting.overwritten.values_mut() {
            value.is_excused = true;
        }
    }

    /// Returns the settings that still have a value which this operation has set.
    pub(crate) fn left_changed_by(&self, id: &OperationId) -> Vec<&'static str> {
        let written = self.0.iter().filter(|(_, setting)| setting.last_writer.as_ref() == Some(id));
        let changed = written.filter(|(_, setting)| {
            setting.overwritten.contains_key(id) && setting.now.stored != setting.at_start
        });
        changed.map(|(name, _)| *name).collect()
    }

    pub(crate) fn check(&self, world: &World) -> Checked {
        for (name, setting) in &self.0 {
            let now = stored_value(world, name);
            if now != setting.at_start && !setting.now.is_excused {
                return Err(format!("3: {name} was {:?}, and is {now:?}", setting.at_start));
            }
        }
        Ok(())
    }
}

fn stored_value(world: &World, name: &str) -> Option<String> {
    world.cluster().stored_setting(name).map(str::to_owned)
}
