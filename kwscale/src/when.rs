//! Formats and parses times in the local time zone.

use jiff::civil::{Date, Time};
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use kwdb_scale::parts::parse_duration;

const ZONES: &str =
    "a zone may follow, such as Z, +08:00, or the exact name of one in brackets, such as [Asia/Shanghai]";

/// Formats the time of day, with the date unless it is today.
pub(crate) fn clock(at: Timestamp) -> String {
    clock_in(&local_zone(), at, Timestamp::now())
}

/// Formats the date and the time, to the second.
pub(crate) fn date_and_time(at: Timestamp) -> String {
    at.to_zoned_datetime(local_zone()).strftime("%Y-%m-%d %H:%M:%S").to_string()
}

pub(crate) fn until(text: &str) -> Result<Timestamp, String> {
    let now = Timestamp::now();
    in_local_zone(|zone| parse_until_in(zone, text, now))?.ok_or_else(|| {
        format!("expected a time such as 06:00 or '2030-01-31 06:00', or a positive duration such as 4h or 90m; {ZONES}")
    })
}

/// Parses a date, with or without a time and a zone.
pub(crate) fn moment(text: &str) -> Result<Timestamp, String> {
    // A column of nanoseconds ends in 2262, and KWDB rejects a comparison with a later time.
    let fits_every_table = |at: &Timestamp| i64::try_from(at.as_nanosecond()).is_ok();

    in_local_zone(|zone| parse_moment(zone, &to_ascii(text)))?.filter(fits_every_table).ok_or_else(|| {
        format!(
            "expected a date between 1678 and 2261, such as 2027-01-02, and perhaps a time with a colon, such as \
             '2027-01-02 03:00'; {ZONES}"
        )
    })
}

/// Parses a date as [`moment`] does, a duration from `now`, or a time of day, which means its next occurrence.
fn parse_until_in(local: &TimeZone, text: &str, now: Timestamp) -> Option<Timestamp> {
    let text = &to_ascii(text);
    if let Some(at) = parse_moment(local, text) {
        return Some(at);
    }

    // The parser of durations would read 06:00:00 as six hours.
    if !text.contains(':') {
        let duration = parse_duration(text).filter(SignedDuration::is_positive)?;
        return now.checked_add(duration).ok();
    }

    let (time, zone) = parse_time_and_zone(local, text)?;
    let today = zone.to_datetime(now).date();
    let time_on = |day: Date| zone.to_timestamp(day.to_datetime(time)).ok();
    match time_on(today) {
        Some(at) if at > now => Some(at),
        _ => time_on(today.tomorrow().ok()?),
    }
}

/// Chinese input methods write full-width digits and signs, and dates such as `2027年1月2日`.
fn to_ascii(text: &str) -> String {
    const FULL_WIDTH_OFFSET: u32 = '！' as u32 - '!' as u32;

    let ascii = text.chars().map(|character| match character {
        '！'..='～' => char::from_u32(character as u32 - FULL_WIDTH_OFFSET).unwrap_or(character),
        '年' | '月' => '-',
        '日' | '\u{3000}' => ' ',
        other => other,
    });
    String::from_iter(ascii).trim().to_owned()
}

fn parse_moment(local: &TimeZone, text: &str) -> Option<Timestamp> {
    let (date, rest) = split_where_none_of(text, "-/");
    let date = match date.find(['-', '/']) {
        None => date.parse().ok()?,
        // With the year last, the order of month and day would be a guess.
        Some(4) => Date::strptime("%Y-%m-%d", date.replace('/', "-")).ok()?,
        Some(_) => return None,
    };

    let (time, zone) = parse_time_and_zone(local, rest.trim_start_matches([' ', 'T', 't']))?;
    zone.to_timestamp(date.to_datetime(time)).ok()
}

/// Without a time, returns midnight.
fn parse_time_and_zone(local: &TimeZone, text: &str) -> Option<(Time, TimeZone)> {
    let (text, name) = match text.split_once('[') {
        Some((text, name)) => (text, Some(name.strip_suffix(']')?)),
        None => (text, None),
    };
    let (time, offset) = split_where_none_of(text, ":.,");
    let offset = offset.trim();
    // ISO 8601 reads `08-30` as an hour and an offset, but a person means half past eight.
    if (1..=2).contains(&time.len()) && offset.starts_with('-') {
        return None;
    }

    let zone = match (offset, name) {
        ("", None) => local.clone(),
        ("", Some(name)) => TimeZone::get(name).ok()?,
        (offset, _) => TimeZone::fixed(parse_offset(offset)?),
    };
    let time = if time.is_empty() { Time::midnight() } else { parse_time(time)? };
    Some((time, zone))
}

/// Splits `text` before the first character that is neither a digit nor one of the `signs`.
fn split_where_none_of<'a>(text: &'a str, signs: &str) -> (&'a str, &'a str) {
    let end = text.find(|character: char| !character.is_ascii_digit() && !signs.contains(character));
    text.split_at(end.unwrap_or(text.len()))
}

fn parse_offset(text: &str) -> Option<Offset> {
    let text = text.to_ascii_uppercase();
    let text = text.strip_prefix("UTC").or(text.strip_prefix("GMT")).unwrap_or(&text);
    if matches!(text, "" | "Z") {
        return Some(Offset::UTC);
    }

    let size = parse_time(text.strip_prefix(['+', '-'])?)?.duration_since(Time::midnight());
    Offset::try_from(if text.starts_with('-') { -size } else { size }).ok()
}

/// ISO 8601 demands two digits for the hour, but people write `3:00` and `+8`.
fn parse_time(text: &str) -> Option<Time> {
    let hour = text.split(':').next()?;
    if hour.len() == 1 { format!("0{text}").parse().ok() } else { text.parse().ok() }
}

fn clock_in(zone: &TimeZone, at: Timestamp, now: Timestamp) -> String {
    let at = at.to_zoned_datetime(zone.clone());
    let now = now.to_zoned_datetime(zone.clone());
    let form = if at.date() == now.date() { "%H:%M" } else { "%Y-%m-%d %H:%M" };
    at.strftime(form).to_string()
}

/// A time that is only shown may be in UTC. One that a person has typed must not be.
fn local_zone() -> TimeZone {
    TimeZone::try_system().unwrap_or(TimeZone::UTC)
}

/// Parses a time with `parse`. If this machine's zone is unknown, the time must not depend on that.
fn in_local_zone(parse: impl Fn(&TimeZone) -> Option<Timestamp>) -> Result<Option<Timestamp>, String> {
    let error = match TimeZone::try_system() {
        Ok(zone) => return Ok(parse(&zone)),
        Err(error) => error,
    };

    // A machine without any zone, such as a container, has UTC.
    let has_no_zone =
        std::env::var_os("TZ").is_none() && std::fs::symlink_metadata("/etc/localtime").is_err();
    let in_utc = parse(&TimeZone::UTC);
    if has_no_zone || in_utc == parse(&TimeZone::fixed(Offset::constant(1))) {
        return Ok(in_utc);
    }
    Err(format!(
        "this machine's time zone is unknown: {error}; correct TZ, or end the time with Z or an offset"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moment_takes_a_spaced_zone_but_no_time_that_a_table_rejects() {
        for text in ["2027-01-02 18:00:00 +0800", "2027-01-02 10:00 UTC", "2027-01-02 05:00 -05"] {
            assert_eq!(moment(text).unwrap().to_string(), "2027-01-02T10:00:00Z");
        }
        assert!(moment("2999-12-31").is_err());
    }

    #[test]
    fn every_option_takes_the_same_spellings() {
        let shanghai = TimeZone::posix("CST-8").unwrap();
        let new_year: Timestamp = "2026-12-31T16:00:00Z".parse().unwrap();
        let parse = |text| {
            let until = parse_until_in(&shanghai, text, Timestamp::UNIX_EPOCH);
            assert_eq!(parse_moment(&shanghai, &to_ascii(text)), until, "{text}");
            until
        };

        for text in [
            "2027/01/01",
            "2027-1-1",
            "2027年1月1日",
            "2027年1月1日0:00",
            "２０２７－０１－０１　００：００",
            "2027-01-01 00",
            "2027-01-01 00:00:00.000 +8:00",
            "2027-01-01 00:00 +0800",
            "2027-01-01 00:00 UTC+8",
            "2026-12-31 16:00 UTC",
            "2026-12-31 16:00 utc",
            "2027-01-01 00:00 GMT+8",
            "2026-12-31 11:00-05",
            "20261231T160000Z",
            "2027-01-01T00:00+08:00[Asia/Shanghai]",
        ] {
            assert_eq!(parse(text), Some(new_year), "{text}");
        }
        for text in [
            "2027-01-01 08-00",
            "2027-01-01T08-30-00",
            "01/02/2027",
            "27-01-02",
            "2027-02-30",
            "2027-01-01 8 pm",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn until_resolves_to_the_next_matching_local_time() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        // It is 23:00 local time, in the night in which the clocks go forward from UTC+1 to UTC+2.
        let now = "2027-03-27T22:00:00Z".parse().unwrap();
        let until = |text| parse_until_in(&zone, text, now).map(|at| at.to_string());

        assert_eq!(until("23:30").as_deref(), Some("2027-03-27T22:30:00Z"));
        assert_eq!(until("6:00").as_deref(), Some("2027-03-28T04:00:00Z"));
        assert_eq!(until("2027-03-29 6:00").as_deref(), Some("2027-03-29T04:00:00Z"));
        assert_eq!(until("6:00 +0800").as_deref(), Some("2027-03-28T22:00:00Z"));
        assert_eq!(until("4h").as_deref(), Some("2027-03-28T02:00:00Z"));
    }

    #[test]
    fn until_rejects_malformed_times_and_durations_that_are_not_positive() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = "2027-03-27T22:00:00Z".parse().unwrap();

        for bad in ["", "6", "25:00", "-1h", "0s", "soon"] {
            assert_eq!(parse_until_in(&zone, bad, now), None, "{bad}");
        }
    }

    #[test]
    fn clock_shows_the_date_only_if_it_is_not_today() {
        // This zone is 8 hours ahead of UTC, so `at` is 02:14 on the 22nd there.
        let zone = TimeZone::posix("CST-8").unwrap();
        let at: Timestamp = "2026-12-21T18:14:00Z".parse().unwrap();
        let shown_at = |now: &str| clock_in(&zone, at, now.parse().unwrap());

        let before_next_midnight = "2026-12-22T15:59:00Z";
        let after_next_midnight = "2026-12-22T16:01:00Z";
        assert_eq!(shown_at(before_next_midnight), "02:14");
        assert_eq!(shown_at(after_next_midnight), "2026-12-22 02:14");
    }

    #[test]
    fn named_zone_is_obeyed_or_refused() {
        let shanghai = TimeZone::posix("CST-8").unwrap();
        let parse = |text| parse_until_in(&shanghai, text, Timestamp::UNIX_EPOCH).map(|at| at.to_string());

        assert_eq!(parse("2027-01-02T03:00").unwrap(), "2027-01-01T19:00:00Z");
        assert_eq!(parse("2027-01-02T03:00[UTC]").unwrap(), "2027-01-02T03:00:00Z");
        assert_eq!(parse("2027-01-02T03:00[Asia/Nowhere]"), None);
        assert!(moment("2027-01-02T03:00[Asia/Nowhere]").is_err());
    }
}
