//! Formats durations and sizes for display.

use jiff::{SignedDuration, Span, SpanRelativeTo};

/// Says when KWDB deletes the files of time-series ranges that have left a node.
///
/// Its hourly vacuum skips the newest partition, of ten days by default, and those that changed in the last
/// 24 hours (ts_version.cpp, ts_vgroup.cpp). Never advise `VACUUM TS DATABASES` instead: a node that stops
/// during that statement can erase live rows.
pub(crate) const SERIES_SPACE_RETURNS: &str =
    "KWDB frees that space by itself, after about a day for older data, and up to 11 days for recent data";

/// Formats a duration with at most two units: `40 s`, `2 min 5 s`, `3 h 10 min`, `2 d 4 h`.
pub fn in_words(duration: SignedDuration) -> String {
    let seconds = duration.as_secs().max(0);
    let minutes = seconds / 60;
    let hours = minutes / 60;
    let days = hours / 24;

    if days > 0 {
        format_two_units(days, "d", hours % 24, "h")
    } else if hours > 0 {
        format_two_units(hours, "h", minutes % 60, "min")
    } else if minutes > 0 {
        format_two_units(minutes, "min", seconds % 60, "s")
    } else {
        format!("{seconds} s")
    }
}

/// Parses a duration, such as `90s`, `1h30m` or `2 d 4 h`. A day has 24 hours.
pub fn parse_duration(text: &str) -> Option<SignedDuration> {
    let span: Span = text.trim().parse().ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()
}

/// Omits the smaller amount if it is zero.
fn format_two_units(large: i64, large_unit: &str, small: i64, small_unit: &str) -> String {
    if small == 0 {
        format!("{large} {large_unit}")
    } else {
        format!("{large} {large_unit} {small} {small_unit}")
    }
}

/// Formats a rounded estimate: `about 40 s`, `about 2 min`, `about 3 h 10 min`.
pub fn about(estimate: SignedDuration) -> String {
    let seconds = estimate.as_secs();
    // Round to a multiple of `step` seconds, which grows with the estimate. The limits lie just below a
    // minute, an hour and a day, so that 57 s becomes 1 min, and not 55 s.
    let step = match seconds {
        ..15 => 1,
        15..56 => 5,
        56..120 => 30,
        120..3_570 => 60,
        3_570..86_100 => 600,
        _ => 3_600,
    };

    let rounded = seconds.saturating_add(step / 2) / step * step;
    format!("about {}", in_words(SignedDuration::from_secs(rounded.max(step))))
}

/// Formats a number of bytes as KWDB does: `512 B`, `1.5 GiB`, `16 MiB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let Some((unit, power)) = UNITS.iter().find(|(_, power)| bytes >> power > 0) else {
        return format!("{bytes} B");
    };

    let amount = bytes as f64 / (1_u64 << power) as f64;
    // One decimal is shown unless the amount would be rounded to 10 or more.
    let digits = if amount < 9.95 { 1 } else { 0 };
    format!("{amount:.digits$} {unit}")
}

/// Parses a size with a unit, such as `16 MiB`, `1.5GiB` or `100MB`. As in KWDB, `100M` is `100MB`.
pub fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim();
    let has_unit = text.ends_with(|c: char| c.is_ascii_alphabetic());
    if has_unit { parse_size::parse_size(text).ok() } else { None }
}

/// Returns the message of a caught panic.
pub fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

/// Joins items as in `a`, `a and b` or `a, b and c`.
pub(crate) fn join_with_and(items: impl IntoIterator<Item = String>) -> String {
    let mut items: Vec<String> = items.into_iter().collect();
    let Some(last) = items.pop() else { return String::new() };
    if items.is_empty() { last } else { format!("{} and {last}", items.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_durations_with_at_most_two_units() {
        for (seconds, words) in [
            (-3, "0 s"),
            (59, "59 s"),
            (60, "1 min"),
            (125, "2 min 5 s"),
            (3_600, "1 h"),
            (3 * 3_600 + 10 * 60 + 59, "3 h 10 min"),
            ((2 * 24 + 4) * 3_600 + 100, "2 d 4 h"),
        ] {
            assert_eq!(in_words(SignedDuration::from_secs(seconds)), words);
        }
    }

    #[test]
    fn parses_and_formats_sizes_like_kwdb() {
        for (bytes, text) in
            [(512, "512 B"), (16 << 20, "16 MiB"), (1 << 30, "1.0 GiB"), (1536 << 20, "1.5 GiB")]
        {
            assert_eq!((size(bytes).as_str(), parse_size(text)), (text, Some(bytes)));
        }
        assert_eq!(parse_size("100mb"), Some(100_000_000));
    }

    #[test]
    fn size_without_a_valid_number_and_unit_is_rejected() {
        for bad in ["", "128", "fast", "8 miles", "-1 MiB", "1 é", "1.2.3 MiB"] {
            assert_eq!(parse_size(bad), None, "{bad}");
        }
    }

    #[test]
    fn estimates_are_rounded() {
        for (seconds, words) in [
            // Below 15 s, an estimate is exact, but never zero.
            (0, "about 1 s"),
            (2, "about 2 s"),
            (7, "about 7 s"),
            // Then it is rounded to 5 s.
            (38, "about 40 s"),
            // From 56 s, to half a minute.
            (56, "about 1 min"),
            (85, "about 1 min 30 s"),
            (110, "about 2 min"),
            // From 2 min, to a minute.
            (59 * 60 + 29, "about 59 min"),
            // From just below an hour, to 10 min.
            (59 * 60 + 50, "about 1 h"),
            (3 * 3_600 + 10 * 60 + 59, "about 3 h 10 min"),
            // From just below a day, to an hour.
            (24 * 3_600 - 1, "about 1 d"),
            ((2 * 24 + 4) * 3_600 + 100, "about 2 d 4 h"),
        ] {
            assert_eq!(about(SignedDuration::from_secs(seconds)), words, "{seconds} s");
        }
    }
}
