//! Reads the replies of our shell scripts.
//!
//! Most scripts print items that end with a NUL byte. The first character of an item is its tag, and the last
//! item is `E`. Scripts whose output is mixed with that of other programs print lines of the form
//! `kwdb-scale WORD TEXT` instead.
//!
//! Both forms are fixed: `resume` reads the output of scripts that older versions started.

pub(crate) struct Reply<'a>(Vec<&'a str>);

impl<'a> Reply<'a> {
    /// Splits the output of a script. Drops an item that was cut off.
    pub(crate) fn read(stdout: &'a str) -> Self {
        Self(stdout.split_inclusive('\0').filter_map(|item| item.strip_suffix('\0')).collect())
    }

    /// Returns `true` if the script ran to its end.
    pub(crate) fn is_complete(&self) -> bool {
        self.0.last() == Some(&"E")
    }

    pub(crate) fn items(&self) -> &[&'a str] {
        &self.0
    }

    pub(crate) fn has(&self, item: &str) -> bool {
        self.0.contains(&item)
    }

    pub(crate) fn all(&self, tag: char) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter_map(move |item| item.strip_prefix(tag))
    }

    pub(crate) fn first(&self, tag: char) -> Option<&'a str> {
        self.all(tag).next()
    }
}

/// Returns the key and the value of an item of the form `KKEY VALUE`.
pub(crate) fn keyed(item: &str) -> Option<(&str, &str)> {
    item.strip_prefix('K').map(split_first_word)
}

/// Returns the word and the text of a line of ours, or `None` for a line of another program.
pub(crate) fn line(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("kwdb-scale ").map(split_first_word)
}

fn split_first_word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_that_was_cut_off_is_not_complete() {
        // An item is a one-letter tag, a value and NUL. A complete reply ends with the item `E`.
        assert!(Reply::read("La\0Lb\0E\0").is_complete());
        for cut in ["", "La\0", "La\0E"] {
            assert!(!Reply::read(cut).is_complete(), "{cut:?}");
        }
    }

    #[test]
    fn an_item_that_was_cut_off_before_its_nul_is_dropped() {
        let reply = Reply::read("La\0Mx\0Lb\0Lc");
        let values_with_tag_l = Vec::from_iter(reply.all('L'));
        assert_eq!(values_with_tag_l, ["a", "b"]);
    }
}
