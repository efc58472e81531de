//! Shows the progress of an operation: with a progress bar on a terminal, otherwise as plain lines.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use kwdb_scale::parts::{Act, InstallAction, Means};
use kwdb_scale::{Event, EventFilter, Events, Plan, Progress};

use crate::terminal::Ui;
use crate::terminal::text::{cut, safe, width, wrap};

/// Columns reserved for the numbers beside the bar, so that the bar's width stays constant.
const CAPTION_COLUMNS: usize = 60;
/// Columns that the spinner and the space after it take.
const SPINNER_COLUMNS: usize = 2;

/// Says whether the admin RPC or `kwbase` commands (the `means`) are used to mark nodes and to count their
/// replicas. If no node leaves, says instead how new nodes are found to be ready.
pub(crate) fn describe_means(plan: &Plan, means: &Means) -> String {
    match means {
        Means::AdminRpc { .. } if plan.leaving.is_empty() => {
            format!("new nodes report their readiness through {means}")
        }
        Means::CommandLine { why, .. } if plan.leaving.is_empty() => {
            format!("whether new nodes are ready is judged by SQL ({why})")
        }
        _ if plan.marks_dead_nodes() => format!("dead nodes are marked and counted by {means}"),
        _ => format!("nodes are marked and counted by {means}"),
    }
}

pub(crate) async fn follow(ui: Ui, mut events: Events) {
    if ui.terminal {
        follow_on_terminal(ui, events).await;
        return;
    }

    let mut filter = EventFilter::default();
    let mut last_step = None;
    while let Some(event) = events.next().await {
        let Event::Progress { progress, .. } = &event else { continue };
        match progress {
            Progress::StepStarted { of, .. } => last_step = Some(*of),
            // The result, which is printed next, has the note of the last step.
            Progress::StepDone { step, .. } if Some(*step) == last_step => continue,
            _ => {}
        }

        let is_wanted_detail = ui.verbose && matches!(progress, Progress::Detail { .. });
        if filter.admits(&event) || is_wanted_detail {
            let indent = if matches!(progress, Progress::StepStarted { .. }) { "" } else { "      " };
            ui.say(format_args!("{indent}{event}"));
        }
    }
}

async fn follow_on_terminal(ui: Ui, mut events: Events) {
    let mut screen = TerminalDisplay::new(ProgressDrawTarget::stderr(), ui.colour(), ui.verbose);
    ui.set_progress_bar(Some(screen.bar.clone()));

    while let Some(event) = events.next().await {
        screen.show_event(&event, ui.stderr_size().map_or(80, |size| size.columns));
        // Animate only from the first step on, because a confirmation prompt may be open until then.
        if matches!(event, Event::Progress { progress: Progress::StepStarted { .. }, .. }) {
            screen.bar.enable_steady_tick(Duration::from_millis(120));
        }
    }

    screen.bar.finish_and_clear();
    ui.set_progress_bar(None);
}

/// The terminal display: permanent lines for the steps and their messages, and below them a status line for
/// the current step and one for the whole operation.
struct TerminalDisplay {
    bar: ProgressBar,
    /// The replicas that the current step moves.
    replicas: Option<Gauge>,
    /// Like `replicas`, in bytes. The bar prefers these while replicas are left to move.
    bytes: Option<Gauge>,
    /// The current action or wait. It is shown instead of the bar.
    activity: Option<String>,
    /// The last wait that was too long for the status line and was printed above it, without its digits.
    last_overflow: String,
    steps: usize,
    verbose: bool,
}

impl TerminalDisplay {
    fn new(target: ProgressDrawTarget, colour: bool, verbose: bool) -> Self {
        let bar = ProgressBar::with_draw_target(None, target);
        let template = if colour { "{spinner:.cyan} {msg}{prefix}" } else { "{spinner} {msg}{prefix}" };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }

        Self {
            bar,
            replicas: None,
            bytes: None,
            activity: None,
            last_overflow: String::new(),
            steps: 0,
            verbose,
        }
    }

    fn print_above(&self, text: &str, columns: usize) {
        self.bar.println(wrap(&safe(text), columns));
    }

    /// Updates the status line with an event, or prints the event above it if it should stay visible.
    fn show_event(&mut self, event: &Event, columns: usize) {
        // Skip the initial snapshot: the step events repeat its content.
        let Event::Progress { progress, .. } = event else { return };
        let text = event.to_string();

        match progress {
            Progress::StepStarted { of, .. } => {
                self.steps = *of;
                self.replicas = None;
                self.bytes = None;
                self.activity = None;
                self.print_above(&text, columns);
            }
            Progress::Replicas { left, of, .. } => {
                self.replicas = Some(Gauge::from_remaining(*left, *of, text))
            }
            Progress::Bytes { of, .. } if *of < EventFilter::MIN_BYTES_SHOWN => self.bytes = None,
            Progress::Bytes { left, of, .. } => self.bytes = Some(Gauge::from_remaining(*left, *of, text)),
            Progress::TimeSeriesBytes { .. } => {
                if let Some(bytes) = &mut self.bytes {
                    bytes.caption = format!("{}; {text}", bytes.caption);
                }
            }
            Progress::Spread { ranges, of, .. } => {
                self.replicas = Some(Gauge { moved: *ranges, total: *of, caption: text });
            }
            // Data moves as expected, so the bar says more than the text of the wait.
            Progress::WaitReason { .. } if self.replicas.is_some() => self.activity = None,
            Progress::Overall { .. } => {
                self.bar.set_prefix(format!("\n  {}", cut(&text, columns.saturating_sub(SPINNER_COLUMNS))))
            }
            Progress::Detail { .. } if !self.verbose => {}
            Progress::Warning { stands_alone: false, .. } => {}
            // The title of the step already says this.
            Progress::Acting { act: Act::Mark { .. } | Act::MarkGone { .. } } => {}
            // The bar shows the bytes of the copy.
            Progress::Acting {
                act: Act::Install { action: InstallAction::Programs { .. } | InstallAction::Image { .. }, .. },
            } if self.bytes.is_some() => self.activity = None,
            Progress::Acting { .. }
            | Progress::Waiting { .. }
            | Progress::WaitReason { .. }
            | Progress::Comparing { .. } => self.set_activity(text, columns),
            Progress::Ended { .. } => return self.bar.finish_and_clear(),
            // Skip the note of the last step: the result, printed next, includes it.
            Progress::StepDone { step, .. } if *step == self.steps => {}
            _ => self.print_above(&format!("      {text}"), columns),
        }

        let line = safe(&self.status_line(columns));
        self.bar.set_message(cut(&line, columns.saturating_sub(SPINNER_COLUMNS)));
    }

    /// Puts an action or a wait on the status line. If it does not fit, also prints it above, once.
    fn set_activity(&mut self, text: String, columns: usize) {
        // Ignore digits, so that a text is not printed again whenever a count in it changes.
        let without_digits: String = text.chars().filter(|c| !c.is_ascii_digit()).collect();
        if width(&text) + SPINNER_COLUMNS > columns && self.last_overflow != without_digits {
            self.print_above(&format!("      {text}"), columns);
            self.last_overflow = without_digits;
        }
        self.activity = Some(text);
    }

    /// Returns the status line of the current step: its activity, or else a bar. The bar shows bytes if they
    /// are known, until all replicas have moved.
    fn status_line(&self, columns: usize) -> String {
        if let Some(activity) = &self.activity {
            return activity.clone();
        }

        match (&self.replicas, &self.bytes) {
            (Some(replicas), _) if replicas.moved >= replicas.total => replicas.render(columns),
            (_, Some(bytes)) => bytes.render(columns),
            (Some(replicas), None) => replicas.render(columns),
            (None, None) => String::new(),
        }
    }
}

struct Gauge {
    moved: u64,
    total: u64,
    caption: String,
}

impl Gauge {
    fn from_remaining(remaining: u64, total: u64, caption: String) -> Self {
        Self { moved: total.saturating_sub(remaining), total, caption }
    }

    /// Draws the bar and its caption for a terminal that is `columns` wide.
    fn render(&self, columns: usize) -> String {
        if self.total == 0 {
            return self.caption.clone();
        }

        let caption_width = CAPTION_COLUMNS.max(width(&self.caption));
        let spinner_and_gap = 4;
        let cells = columns.saturating_sub(caption_width + spinner_and_gap).clamp(10, 40);
        let filled = u128::from(self.moved) * cells as u128 / u128::from(self.total);
        let filled = usize::try_from(filled).unwrap_or(cells).min(cells);
        format!("{}{}  {}", "█".repeat(filled), "░".repeat(cells - filled), self.caption)
    }
}

#[cfg(test)]
mod tests {
    use indicatif::InMemoryTerm;
    use jiff::{SignedDuration, Timestamp};
    use kwdb_scale::core::execute::WaitReason;
    use kwdb_scale::{End, NodeId};

    use super::*;

    fn a_scale_in() -> Vec<Progress> {
        let step = |step, what: &str| Progress::StepStarted { step, of: 4, what: what.to_owned() };
        let done = |step, note: &str| Progress::StepDone { step, note: note.to_owned() };
        let waits = |what: &str| Progress::Waiting {
            waiting_for: what.to_owned(),
            until: Timestamp::UNIX_EPOCH,
            lacks_member: false,
        };
        let replicas = |left, per_minute, eta_seconds: Option<i64>| Progress::Replicas {
            left,
            of: 1358,
            per_minute,
            eta: eta_seconds.map(SignedDuration::from_secs),
        };
        let wait_reason =
            |left| Progress::WaitReason { reason: WaitReason::Replicas { nodes: vec![NodeId(5)], left } };
        let no_estimate = None;

        vec![
            step(1, "mark n5 (node 5) as decommissioning"),
            Progress::Acting { act: Act::Mark { nodes: vec![NodeId(5)] } },
            done(1, "node 5 marked, seen through 2 members"),
            step(2, "wait until n5 holds no data"),
            replicas(1358, 0.0, no_estimate),
            wait_reason(1358),
            replicas(731, 1213.0, Some(9130)),
            Progress::Overall { fraction: 0.42, eta: Some(SignedDuration::from_secs(9150)) },
            waits("731 replicas to move; r77 is being copied"),
            waits(
                "the cluster to recover, to mark node 5 again (node 1 at 10.0.0.1:26257 has not been heard of for 12 s)",
            ),
            replicas(1, 1213.0, Some(37)),
            wait_reason(1),
            replicas(0, 1213.0, Some(0)),
            waits("3 samples that agree on zero (1 so far)"),
            replicas(0, 1213.0, Some(0)),
            done(2, "no range names a store of the leaving nodes: 3 samples through 2 members"),
            step(3, "confirm that n5 is empty, stop it, and wait until it counts as removed"),
            Progress::Acting { act: Act::Stop { node: NodeId(5) } },
            waits("node 5 to be held for removed by the members that stay"),
            done(
                3,
                "node 5 is removed: 2 members hold its liveness for expired, no range names its stores, its process has ended",
            ),
            step(4, "verify from the remaining nodes: 4 live members, n5 removed, all ranges healthy"),
            done(4, "verified"),
            Progress::Ended { end: End::Done(Vec::new()) },
        ]
    }

    fn a_scale_out() -> Vec<Progress> {
        let waits = |what: &str| Progress::Waiting {
            waiting_for: what.to_owned(),
            until: Timestamp::UNIX_EPOCH,
            lacks_member: false,
        };
        vec![
            Progress::StepStarted {
                step: 2,
                of: 3,
                what: "wait until the data is spread evenly, or stops moving".to_owned(),
            },
            Progress::Spread { ranges: 7, of: 43, eta: None },
            Progress::WaitReason { reason: WaitReason::Spread { nodes: [("n6".into(), NodeId(6))].into() } },
            Progress::Spread { ranges: 41, of: 43, eta: None },
            waits("r77 to be copied to s16, for an even spread: node 1: 44 ranges 10 leases"),
        ]
    }

    /// Returns the terminal's contents after each event that changes them.
    fn screens(progress: Vec<Progress>, columns: u16) -> String {
        let lines = 24;
        let term = InMemoryTerm::new(lines, columns);
        let colour = false;
        let verbose = false;
        let mut screen =
            TerminalDisplay::new(ProgressDrawTarget::term_like(Box::new(term.clone())), colour, verbose);

        let mut shown = String::new();
        let mut last = String::new();
        for progress in progress {
            screen.show_event(&Event::Progress { at: Timestamp::UNIX_EPOCH, progress }, columns.into());
            let now = term.contents();
            assert!(now.lines().all(|line| width(line) <= usize::from(columns)), "{now}");
            if now != last {
                shown.push_str(&format!("{now}\n{}\n", "=".repeat(columns.into())));
                last = now;
            }
        }
        shown
    }

    #[test]
    fn scale_in_progress_matches_snapshots() {
        insta::assert_snapshot!("progress_80", screens(a_scale_in(), 80));
        insta::assert_snapshot!("progress_120", screens(a_scale_in(), 120));
    }

    #[test]
    fn scale_out_progress_matches_snapshots() {
        insta::assert_snapshot!("progress_of_a_scale_out", screens(a_scale_out(), 80));
        insta::assert_snapshot!("progress_of_a_scale_out_120", screens(a_scale_out(), 120));
    }
}
