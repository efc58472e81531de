//! Formats and parses times in the local time zone.

use std::fs;
use std::path::Path;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::words::parse_duration;

/// Formats the time of day, with the date unless it is today.
pub(crate) fn clock(at: Timestamp) -> String {
    clock_in(&local_zone(), at, Timestamp::now())
}

/// Formats the date and the time, to the second.
pub(crate) fn date_and_time(at: Timestamp) -> String {
    at.to_zoned_datetime(local_zone()).strftime("%Y-%m-%d %H:%M:%S").to_string()
}

pub(crate) fn until(text: &str) -> Result<Timestamp, String> {
    parse_until_in(&local_zone(), text, Timestamp::now()).ok_or_else(|| {
        "expected a local time such as 06:00 or '2030-01-31 06:00', or a positive duration such as 4h or 90m".to_owned()
    })
}

/// Parses a timestamp, or a local date with or without a time.
pub(crate) fn moment(text: &str) -> Result<Timestamp, String> {
    // A column of nanoseconds ends in 2262, and KWDB rejects a comparison with a later time.
    let fits_every_table = |at: &Timestamp| i64::try_from(at.as_nanosecond()).is_ok();

    let text = text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-");
    text.parse().ok().or_else(|| parse_civil(&local_zone(), &text)).filter(fits_every_table).ok_or_else(|| {
        "expected a date between 1678 and 2261, such as 2027-01-02, '2027-01-02 03:00', 2027-01-02T03:00Z or '2027-01-02T03:00[Asia/Shanghai]'; \
         leave the option out for no limit"
            .to_owned()
    })
}

/// Parses a timestamp, a duration from `now`, a local date and time, or a time of day, which means its next
/// occurrence.
fn parse_until_in(zone: &TimeZone, text: &str, now: Timestamp) -> Option<Timestamp> {
    if let Ok(exact) = text.parse() {
        return Some(exact);
    }

    // The parser of durations would read 06:00:00 as six hours.
    if !text.contains(':') {
        let duration = parse_duration(text).filter(SignedDuration::is_positive)?;
        return now.checked_add(duration).ok();
    }

    if let Some(at) = parse_civil(zone, text) {
        return Some(at);
    }

    let time = parse_time(text)?;
    let today = zone.to_datetime(now).date();
    let time_on = |day: Date| zone.to_timestamp(day.to_datetime(time)).ok();
    match time_on(today) {
        Some(at) if at > now => Some(at),
        _ => time_on(today.tomorrow().ok()?),
    }
}

/// jiff ignores the zone in `2027-01-02T03:00[UTC]` when it reads a civil time.
fn parse_civil(local: &TimeZone, text: &str) -> Option<Timestamp> {
    let (civil, zone) = match text.split_once('[') {
        Some((civil, name)) => (civil.trim_end(), named_zone(name.strip_suffix(']')?)?),
        None => (text, local.clone()),
    };
    zone.to_timestamp(parse_date_and_time(civil)?).ok()
}

fn parse_date_and_time(text: &str) -> Option<DateTime> {
    if let Ok(iso) = text.parse() {
        return Some(iso);
    }

    let (date, time) = text.split_once(' ')?;
    let date = Date::strptime("%Y-%m-%d", date).ok()?;
    Some(date.to_datetime(parse_time(time.trim_start())?))
}

/// ISO 8601 demands two digits for the hour, but people write `3:00`.
fn parse_time(text: &str) -> Option<Time> {
    Time::strptime("%H:%M", text).or_else(|_| Time::strptime("%H:%M:%S", text)).ok()
}

fn clock_in(zone: &TimeZone, at: Timestamp, now: Timestamp) -> String {
    let at = at.to_zoned_datetime(zone.clone());
    let now = now.to_zoned_datetime(zone.clone());
    let form = if at.date() == now.date() { "%H:%M" } else { "%Y-%m-%d %H:%M" };
    at.strftime(form).to_string()
}

/// Returns the time zone in `TZ`, or else this machine's. Falls back to UTC.
fn local_zone() -> TimeZone {
    let Ok(name) = std::env::var("TZ") else { return named_zone("/etc/localtime").unwrap_or(TimeZone::UTC) };
    let name = name.trim_start_matches(':');
    TimeZone::posix(name).ok().or_else(|| named_zone(name)).unwrap_or(TimeZone::UTC)
}

fn named_zone(name: &str) -> Option<TimeZone> {
    if name == "UTC" {
        return Some(TimeZone::UTC);
    }
    // If `name` is an absolute path, `join` returns it unchanged.
    let data = fs::read(Path::new("/usr/share/zoneinfo").join(name)).ok()?;
    TimeZone::tzif("", &data).ok()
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
    fn until_resolves_to_the_next_matching_local_time() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        // It is 23:00 local time, in the night in which the clocks go forward from UTC+1 to UTC+2.
        let now = "2027-03-27T22:00:00Z".parse().unwrap();
        let until = |text| parse_until_in(&zone, text, now).map(|at| at.to_string());

        assert_eq!(until("23:30").as_deref(), Some("2027-03-27T22:30:00Z"));
        assert_eq!(until("6:00").as_deref(), Some("2027-03-28T04:00:00Z"));
        assert_eq!(until("2027-03-29 6:00").as_deref(), Some("2027-03-29T04:00:00Z"));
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
