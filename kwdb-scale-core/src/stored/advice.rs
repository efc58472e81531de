//! Recognizes the advice text in journals of the releases eec158e and c5fa08c. No other code may match the
//! text of our own messages.

/// Returns `true` for a line of `Stopped::next` that needs no person: an offer to resume or recommission, or
/// a changed setting.
pub fn is_generic_advice(line: &str) -> bool {
    line.starts_with("resume the operation: it looks again and goes on")
        || line.starts_with("recommission ") && line.contains(": takes the mark back")
        || line.ends_with("' before the operation")
}
