//! Draws the last hour. A minute that is not known is a gap, never a zero.

use std::fmt::Write as _;
use std::ops::Range;

use maud::{Html, html};
use millrace_proto::v1;

use super::parts::{Tone, card, nothing};
use crate::format::{compact, minute};
use crate::text::{Plain, Short};

/// A shorter history is drawn on so many minutes, so that a young cluster has a picture.
const MINUTES_MIN: usize = 2;

/// Edges of the plot within a chart.
const LEFT: f64 = 40.0;
const TOP: f64 = 34.0;
const BOTTOM: f64 = 150.0;

/// The baselines of the words of the newest events.
const EVENT_ROWS: [f64; 2] = [11.0, 26.0];

/// One line of a chart.
pub(super) struct Series<'a> {
    pub(super) label: &'static str,
    pub(super) tone: Tone,
    pub(super) values: fn(&'a v1::History) -> &'a [f32],
}

/// Maps minutes and values to a picture.
struct Scale {
    minutes: usize,
    x: Range<f64>,
    /// From the place of 0 to that of `top`.
    y: Range<f64>,
    top: f64,
}

impl Scale {
    fn x(&self, minute: f64) -> f64 {
        self.x.start + (self.x.end - self.x.start) * minute / self.minutes as f64
    }

    /// The line and the area below it. The last value stands at the right edge.
    fn paths(&self, values: &[f32]) -> (String, String) {
        let (mut line, mut area) = (String::new(), String::new());
        let skipped = self.minutes.saturating_sub(values.len());
        let y = |index: usize| {
            let part = f64::from(values[index]).max(0.0) / self.top;
            (self.y.start + (self.y.end - self.y.start) * part).round()
        };
        for run in runs(values, f32::is_finite) {
            let x = |index: usize, within: f64| self.x((skipped + index) as f64 + within);
            let mut path = format!("M{:.0} {}", x(run.start, 0.0), y(run.start));
            for index in run.clone() {
                let around = [index.max(run.start + 1) - 1, (index + 1).min(run.end - 1)];
                if around.iter().any(|other| y(*other) != y(index)) {
                    write!(path, " {:.0} {}", x(index, 0.5), y(index)).ok();
                }
            }
            write!(path, " {:.0} {}", x(run.end, 0.0), y(run.end - 1)).ok();
            write!(area, "{path}V{}H{:.0}Z", self.y.start, x(run.start, 0.0)).ok();
            line.push_str(&path);
        }
        (line, area)
    }
}

/// A small line without axes, over at least `minutes`.
pub(super) fn spark(values: &[f32], minutes: usize, tone: Tone) -> Html {
    let scale = Scale {
        minutes: minutes.max(values.len()).max(MINUTES_MIN),
        x: 0.0..120.0,
        y: 29.0..2.0,
        top: highest(values).max(f64::MIN_POSITIVE),
    };
    let (line, area) = scale.paths(values);
    html! {
        svg class={ "spark " (tone.class()) } viewBox="0 0 120 30" preserveAspectRatio="none"
            aria-hidden="true" { path.area d=(area) {} path.line d=(line) {} }
    }
}

/// The rates beside the backlog, which `backlog` names. A topic has none.
pub(super) fn last_hour<'a>(
    activity: Option<&'a v1::Activity>,
    rates: &[Series<'a>],
    backlog: Option<&'static str>,
) -> Html {
    let history = activity.and_then(|it| it.history.as_ref());
    let Some(history) = history.filter(|it| !it.received.is_empty()) else {
        let text = "Its present leader has recorded nothing in the last hour.";
        return card("rates", "Last hour", html! {}, nothing(text));
    };
    let legend = html! {
        @for series in rates { span class={ "legend " (series.tone.class()) } { (series.label) } }
    };
    let title = "Messages a second";
    let Some(label) = backlog else {
        return card(
            "rates",
            title,
            legend,
            chart(history, rates, title, 1_120.0),
        );
    };
    let level = Series {
        label,
        tone: Tone::of(super::parts::kind(activity)).or_calm(),
        values: |it| &it.backlog,
    };
    html! {
        div id="hour" class="two" {
            (card("rates", title, legend, chart(history, rates, title, 660.0)))
            (card("backlog", label, html! {}, chart(history, &[level], label, 430.0)))
        }
    }
}

fn chart<'a>(history: &'a v1::History, all: &[Series<'a>], title: &str, width: f64) -> Html {
    let length = history.received.len();
    let most = all.iter().map(|it| highest((it.values)(history)));
    let scale = Scale {
        minutes: length.max(MINUTES_MIN),
        x: LEFT..width - 4.0,
        y: BOTTOM..TOP,
        top: round_top(most.fold(0.0, f64::max)),
    };
    let (right, middle) = (scale.x.end, f64::midpoint(TOP, BOTTOM));
    let unrecorded = scale.minutes - length;
    let start = history.start.map_or(0, |it| it.seconds);
    let start = start - 60 * i64::try_from(unrecorded).unwrap_or(0);
    let time = |at: usize| minute(start + 60 * i64::try_from(at).unwrap_or(0));
    let mut padded = vec![f32::NAN; unrecorded];
    padded.extend_from_slice(all.first().map_or(&[][..], |it| (it.values)(history)));
    // Lines of trouble that never leave 0 would hide the others.
    let drawn = all.iter().enumerate();
    let drawn = drawn.filter(|(index, it)| *index < 2 || highest((it.values)(history)) > 0.0);
    let half = scale.minutes / 2;
    let label = format!(
        "{title} since {}, on a scale to {}",
        time(0),
        compact(scale.top)
    );
    html! {
        svg.pic.chart viewBox={ "0 0 " (width) " 172" } role="img" aria-label=(label) {
            @for gap in runs(&padded, f32::is_nan) {
                @let (from, to) = (scale.x(gap.start as f64), scale.x(gap.end as f64));
                path.gap d=(format!("M{from:.0} {TOP}H{to:.0}V{BOTTOM}H{from:.0}")) {}
                @if to - from > 70.0 {
                    text.m x=(f64::midpoint(from, to).round()) y="67" { "not known" }
                }
            }
            path.grid d=(format!("M{LEFT} {TOP}H{right}M{LEFT} {middle}H{right}")) {}
            path.grid d=(format!("M{LEFT} {BOTTOM}H{right}")) {}
            text.r x="32" y=(TOP + 4.0) { (compact(scale.top)) }
            text.r x="32" y=(middle + 4.0) { (compact(scale.top / 2.0)) }
            text.r x="32" y=(BOTTOM + 4.0) { "0" }
            text x=(LEFT) y="169" { (time(0)) }
            text.m x=(scale.x(half as f64).round()) y="169" { (time(half)) }
            text.r x=(right) y="169" { (time(scale.minutes)) }
            @for (_, series) in drawn {
                @let (line, area) = scale.paths((series.values)(history));
                @if !matches!(series.tone, Tone::Good | Tone::Neutral) {
                    path class={ "area " (series.tone.class()) } d=(area) {}
                }
                path class={ "line " (series.tone.class()) } d=(line) {}
            }
            (events(history, &scale, start))
        }
    }
}

/// A mark for each event. The newest two have their words beside it, the others a tooltip.
fn events(history: &v1::History, scale: &Scale, start: i64) -> Html {
    let all = history.events.iter().rev();
    let all = all.filter_map(|it| Some((it.at?.seconds, it.text.as_str())));
    let all: Vec<(i64, &str)> = all.filter(|(at, _)| *at >= start).collect();
    let x = |at: i64| scale.x((at - start) as f64 / 60.0).min(scale.x.end).round();
    html! {
        @for (index, (at, text)) in all.iter().enumerate() {
            @let top = EVENT_ROWS.get(index).map_or(BOTTOM - 10.0, |y| y - 8.0);
            path.cut.dim d=(format!("M{} {top}V{BOTTOM}", x(*at))) {
                title { (minute(*at)) " " (Plain(text)) }
            }
        }
        @for ((at, text), y) in all.iter().zip(EVENT_ROWS) {
            @let is_left = x(*at) > scale.x.end / 2.0;
            text.event.r[is_left] x=(x(*at) + if is_left { -6.0 } else { 6.0 }) y=(y) {
                (minute(*at)) " " (Short(text, 30))
            }
        }
    }
}

fn highest(values: &[f32]) -> f64 {
    let known = values.iter().copied().filter(|it| it.is_finite());
    f64::from(known.fold(0.0, f32::max))
}

/// The end of an axis: at least `most`, and a round number when it is halved.
fn round_top(most: f64) -> f64 {
    let power = 10_f64.powf(most.max(1.0).log10().floor());
    let mut steps = [2.0, 3.0, 4.0, 6.0, 8.0].into_iter().map(|it| it * power);
    steps.find(|it| *it >= most).unwrap_or(10.0 * power)
}

/// The longest stretches of values that pass a test.
fn runs(values: &[f32], test: fn(f32) -> bool) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for index in (0..values.len()).filter(|index| test(values[*index])) {
        match runs.last_mut() {
            Some(run) if run.end == index => run.end += 1,
            _ => runs.push(index..index + 1),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_minutes_are_gaps_and_a_single_minute_is_drawn() {
        let scale = Scale {
            minutes: 6,
            x: 0.0..60.0,
            y: 10.0..0.0,
            top: 10.0,
        };
        let (line, _) = scale.paths(&[4.0, f32::NAN, 0.0, 0.0, 10.0]);
        assert_eq!(line, "M10 6 20 6M30 10 45 10 55 0 60 0");
        assert_eq!(scale.paths(&[f32::NAN]).0, "");
    }

    #[test]
    fn an_axis_ends_at_a_round_number_above_all_values() {
        let tops = [0.0, 2.0, 13.0, 850.0, 11_880.0].map(|most| compact(round_top(most)));
        assert_eq!(tops, ["2", "2", "20", "1k", "20k"]);
    }
}
