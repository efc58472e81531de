//! Reads YAML into a tree with positions, and finds the source of a scalar so that it can be edited.
//!
//! Nothing here implements `Debug`, and no error quotes the text, because values may be secrets.

use std::collections::BTreeSet;
use std::ops::Range;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle, StrInput};

const LARGEST_FILE: usize = 1 << 20;
const DEEPEST_NESTING: usize = 16;
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Characters that end a line in YAML 1.1, which Compose reads, but not in YAML 1.2 or for `sed`.
const ODD_LINE_BREAKS: [char; 4] = ['\r', '\u{85}', '\u{2028}', '\u{2029}'];

#[derive(Clone)]
pub(crate) struct Fault {
    /// The number of the line, from 1.
    pub line: usize,
    /// Completes "the line has".
    pub what: String,
}

impl Fault {
    pub(crate) fn new(line: usize, what: impl Into<String>) -> Self {
        Self { line, what: what.into() }
    }
}

pub(crate) struct Node {
    start: Marker,
    pub(crate) value: Value,
}

pub(crate) enum Value {
    Scalar(String, ScalarStyle),
    List(Vec<Node>),
    Map(Vec<Field>),
    /// Something that Compose may read otherwise than we do, such as an alias. It is never expanded.
    Unclear(&'static str),
}

pub(crate) struct Field {
    pub line: usize,
    pub key: String,
    pub node: Node,
}

impl Field {
    /// Returns `true` if the key may be shown. Other text may be part of a secret.
    pub(crate) fn has_plain_key(&self) -> bool {
        self.key.len() <= 64 && self.key.chars().all(|c| c.is_ascii_alphanumeric() || "_-<".contains(c))
    }

    /// Returns the fault for an unknown key, which it names only if that cannot be part of a secret.
    pub(crate) fn unknown_key(&self) -> Fault {
        Fault::new(self.line, format!("the key '{}'", if self.has_plain_key() { &self.key } else { "" }))
    }

    pub(crate) fn odd_value(&self) -> Fault {
        Fault::new(self.line, format!("an unusual value of {}", self.key))
    }
}

impl Node {
    pub(crate) fn line(&self) -> usize {
        self.start.line()
    }

    pub(crate) fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Scalar(text, _) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(&self.value, Value::Scalar(text, ScalarStyle::Plain) if ["", "~", "null"].contains(&text.as_str()))
    }

    pub(crate) fn fields(&self) -> &[Field] {
        match &self.value {
            Value::Map(fields) => fields,
            _ => &[],
        }
    }

    /// Returns the items of a list. Any other value counts as a list of one.
    pub(crate) fn items(&self) -> &[Self] {
        match &self.value {
            Value::List(items) => items,
            _ if self.is_null() => &[],
            _ => std::slice::from_ref(self),
        }
    }

    /// Follows keys that are joined by dots.
    pub(crate) fn get(&self, path: &str) -> Option<&Self> {
        path.split('.')
            .try_fold(self, |node, key| Some(&node.fields().iter().find(|field| field.key == key)?.node))
    }

    /// Returns all nested values that are neither lists nor maps, each with the keys that lead to it. For
    /// `a: {b: [x, y]}`, these are `x` and `y`, each with the keys `[a, b]`.
    pub(crate) fn leaves(&self) -> Vec<(Vec<&str>, &Self)> {
        match &self.value {
            Value::List(items) => items.iter().flat_map(Self::leaves).collect(),
            Value::Map(fields) => {
                let mut leaves = Vec::new();
                for field in fields {
                    for (mut keys, leaf) in field.node.leaves() {
                        keys.insert(0, &field.key);
                        leaves.push((keys, leaf));
                    }
                }
                leaves
            }
            Value::Scalar(..) | Value::Unclear(_) => vec![(Vec::new(), self)],
        }
    }

    /// Returns the first value at or below this one that Compose may read otherwise than we do.
    pub(crate) fn find_unclear(&self) -> Option<Fault> {
        self.leaves().into_iter().find_map(|(_, leaf)| match leaf.value {
            Value::Unclear(what) => Some(Fault::new(leaf.line(), what)),
            _ => None,
        })
    }

    /// Returns the byte range of this value in `source`, the text of the YAML file. For `a: "x y"`, that is
    /// the place of `x y`. Returns `None` for a list, a map, or a value that is written with an escape.
    pub(crate) fn place_in(&self, source: &str) -> Option<Range<usize>> {
        let Value::Scalar(text, style) = &self.value else { return None };

        // Go to the scalar's line and column.
        let mut rest = source.trim_start_matches(BYTE_ORDER_MARK);
        for _ in 1..self.start.line() {
            rest = after_first_line(rest)?;
        }
        let (column_offset, _) = rest.char_indices().nth(self.start.col())?;
        rest = rest.get(column_offset..)?;

        // Skip an opening quote, or the header line of a block.
        match style {
            ScalarStyle::SingleQuoted | ScalarStyle::DoubleQuoted => rest = rest.get(1..)?,
            _ if rest.starts_with(['|', '>']) => rest = after_first_line(rest)?,
            _ => {}
        }

        // Folding and indentation change only the space between words.
        let start = source.len() - rest.trim_start().len();
        for word in text.split_whitespace() {
            rest = rest.trim_start().strip_prefix(word)?;
        }
        let end = source.len() - rest.len();
        Some(start..end)
    }
}

fn after_first_line(text: &str) -> Option<&str> {
    let (_line, rest) = text.split_once('\n')?;
    Some(rest)
}

/// Parses a file with one YAML document. The text of a fault completes the sentence "line N has ...".
pub(crate) fn parse(source: &str) -> Result<Node, Fault> {
    if source.len() > LARGEST_FILE {
        return Err(Fault::new(1, "the start of more than 1 MiB of text"));
    }
    // A last carriage return is fine: the script that read the file has removed the line feed after it.
    if let Some(index) = source.trim_end_matches('\r').lines().position(|line| line.contains(ODD_LINE_BREAKS))
    {
        return Err(Fault::new(index + 1, "an unusual line break, such as U+0085 or U+2028"));
    }

    let mut reader = Reader(Parser::new_from_str(source.trim_start_matches(BYTE_ORDER_MARK)));
    let root = reader.node(0)?.ok_or_else(|| Fault::new(1, "no content"))?;
    match reader.node(0)? {
        Some(second) => Err(Fault::new(second.line(), "a second document")),
        None => Ok(root),
    }
}

struct Reader<'a>(Parser<'a, StrInput<'a>>);

impl<'a> Reader<'a> {
    /// Returns the parser's next event and its position. Skips the start of the stream and the bounds of
    /// documents.
    fn event(&mut self) -> Result<(Event<'a>, Marker), Fault> {
        loop {
            match self.0.next() {
                Some(Ok((Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd, _))) => {}
                Some(Ok((event, span))) => return Ok((event, span.start)),
                Some(Err(error)) => {
                    return Err(Fault::new(error.marker().line(), "text that is not valid YAML"));
                }
                None => return Ok((Event::StreamEnd, Marker::default())),
            }
        }
    }

    /// Reads the next YAML value. Returns `None` at the end of the enclosing list, map or file. An alias such
    /// as `*a`, or a value with a tag such as `!!bool`, is not interpreted and becomes `Value::Unclear`.
    fn node(&mut self, depth: usize) -> Result<Option<Node>, Fault> {
        let (event, start) = self.event()?;
        if depth > DEEPEST_NESTING {
            return Err(Fault::new(start.line(), "too many levels of nesting"));
        }

        let (value, tag) = match event {
            Event::Scalar(text, style, _, tag) => (Value::Scalar(text.into_owned(), style), tag),
            Event::SequenceStart(_, tag) => (Value::List(self.items(depth + 1)?), tag),
            Event::MappingStart(_, tag) => (Value::Map(self.fields(depth + 1)?), tag),
            Event::Alias(_) => (Value::Unclear("an alias"), None),
            _ => return Ok(None),
        };
        Ok(Some(Node { start, value: if tag.is_some() { Value::Unclear("a tag") } else { value } }))
    }

    fn items(&mut self, depth: usize) -> Result<Vec<Node>, Fault> {
        std::iter::from_fn(|| self.node(depth).transpose()).collect()
    }

    /// Reads the entries of a YAML map up to its end. A repeated key and the merge key `<<` get the value
    /// `Unclear`, because Compose may read them differently.
    fn fields(&mut self, depth: usize) -> Result<Vec<Field>, Fault> {
        let mut fields = Vec::new();
        let mut keys = BTreeSet::new();

        while let Some(name) = self.node(depth)? {
            let line = name.line();
            let key = name.text().ok_or_else(|| Fault::new(line, "a key that is not plain text"))?.to_owned();
            let mut node = self.node(depth)?.ok_or_else(|| Fault::new(line, "a key without a value"))?;

            let is_repeated = !keys.insert(key.clone());
            if is_repeated {
                node = Node { start: name.start, value: Value::Unclear("a key for the second time") };
            } else if key == "<<" {
                node = Node { start: name.start, value: Value::Unclear("a merge (<<)") };
            }
            fields.push(Field { line, key, node });
        }
        Ok(fields)
    }
}
