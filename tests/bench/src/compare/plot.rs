//! Draws the figures as SVG files: bars for each figure, and lines where one parameter grows. The
//! scales are logarithmic, because systems differ by factors. The legend is above the picture,
//! where it hides nothing.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use plotters::coord::Shift;
use plotters::prelude::*;

use super::System;
use super::outcome::Outcome;
use super::table::{Row, Table};

const WIDTH: u32 = 1100;
/// Height of a picture with lines. It does not depend on the data.
const HEIGHT: u32 = 460;
/// Height of a scenario's group of five bars.
const GROUP_HEIGHT: u32 = 60;
/// Height of everything around the bars.
const FRAME_HEIGHT: u32 = 110;
/// Height of the legend.
const LEGEND_HEIGHT: u32 = 24;
/// Width of an entry in the legend.
const KEY_WIDTH: i32 = 180;
/// Height of a bar, relative to the group of its scenario.
const BAR: f64 = 0.16;

const SYSTEMS: [(System, RGBColor); 5] = [
    (System::Millrace, RGBColor(20, 90, 160)),
    (System::Baseline, RGBColor(140, 185, 225)),
    (System::Nats, RGBColor(60, 160, 110)),
    (System::Kafka, RGBColor(110, 110, 110)),
    (System::Rabbitmq, RGBColor(230, 130, 40)),
];

type OutcomeValue = fn(&Outcome) -> f64;

const PICTURES: [(&str, &str, OutcomeValue); 3] = [
    ("messages", "messages per second", Outcome::messages_per_s),
    ("confirm", "confirmation, p99, ms", |outcome| {
        outcome.confirm_p99_ms
    }),
    ("processor", "CPU seconds per million messages", |outcome| {
        outcome.cpu_s_per_million
    }),
];

/// Lines of a series. Each value is relative to that of the smallest size.
const LINES: [(&str, RGBColor, OutcomeValue); 4] = [
    ("messages/s", RGBColor(20, 90, 160), Outcome::messages_per_s),
    ("CPU per message", RGBColor(230, 130, 40), |outcome| {
        outcome.cpu_s_per_million
    }),
    ("confirmation, p99", RGBColor(60, 160, 110), |outcome| {
        outcome.confirm_p99_ms
    }),
    ("memory", RGBColor(110, 110, 110), |outcome| outcome.rss_mib),
];

/// Writes all pictures to a directory.
///
/// # Errors
/// When a file cannot be written.
pub fn write(table: &Table, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    for (name, title, figure) in PICTURES {
        let path = dir.join(format!("{name}.svg"));
        draw(table, title, figure, &path)
            .with_context(|| format!("cannot draw {}", path.display()))?;
    }
    let series = table.rows().iter().filter_map(|row| row.series.as_ref());
    let series: BTreeSet<&str> = series.map(|series| series.name.as_str()).collect();
    for name in series {
        let path = dir.join(format!("by-{name}.svg"));
        draw_series(table, name, &path)
            .with_context(|| format!("cannot draw {}", path.display()))?;
    }
    Ok(())
}

/// The outcomes of Millrace in a series, from the smallest size on.
fn points<'a>(table: &'a Table, name: &str) -> Vec<(f64, &'a Outcome)> {
    let own = table.rows().iter().filter(|row| {
        let is_own = row.system == System::Millrace;
        is_own && row.outcome.lost == 0 && row.outcome.messages_per_s() > 0.0
    });
    let mut points: Vec<(f64, &Outcome)> = own
        .filter_map(|row| {
            let series = row.series.as_ref().filter(|series| series.name == name)?;
            Some((f64::from(series.at), &row.outcome))
        })
        .collect();
    points.sort_by(|one, other| one.0.total_cmp(&other.0));
    points
}

fn draw_series(table: &Table, name: &str, path: &Path) -> Result<()> {
    let points = points(table, name);
    let Some((least, first)) = points.first().copied() else {
        return Ok(());
    };
    let most = points.last().map_or(least, |last| last.0);
    let times =
        |figure: OutcomeValue, outcome| figure(outcome) / figure(first).max(f64::MIN_POSITIVE);
    let all = points.iter().flat_map(|(_, outcome)| {
        let figures = LINES.iter().map(|(_, _, figure)| *figure);
        figures.map(|figure| times(figure, outcome))
    });
    let (low, high) = all.fold((1.0_f64, 1.0_f64), |(low, high), value| {
        (low.min(value), high.max(value))
    });

    let area = SVGBackend::new(path, (WIDTH, HEIGHT)).into_drawing_area();
    let title = format!("by number of {name}, as a multiple of what it is with {least}");
    let lines = LINES.iter().map(|(label, colour, _)| (*label, *colour));
    let plot = head(&area, &title, lines)?;
    let (x, y) = (least..most.max(least * 2.0), low / 1.5..high * 1.5);
    let mut chart = ChartBuilder::on(&plot)
        .margin(10)
        .margin_right(30)
        .x_label_area_size(40)
        .y_label_area_size(70)
        .build_cartesian_2d(x.log_scale(), y.log_scale())?;
    chart.configure_mesh().draw()?;
    for (_, colour, figure) in &LINES {
        let line = points
            .iter()
            .map(|(at, outcome)| (*at, times(*figure, outcome)));
        chart.draw_series(LineSeries::new(line, colour.stroke_width(2)).point_size(3))?;
    }
    area.present()?;
    Ok(())
}

fn draw(table: &Table, title: &str, figure: OutcomeValue, path: &Path) -> Result<()> {
    let rows: Vec<&Row> = table
        .rows()
        .iter()
        .filter(|row| row.outcome.lost == 0 && row.series.is_none())
        .filter(|row| row.system != System::Reference)
        .collect();
    if rows.is_empty() {
        return Ok(());
    }
    let label = |row: &Row| format!("{} x{}", row.scenario, row.nodes);
    let mut groups: Vec<String> = rows.iter().map(|row| label(row)).collect();
    groups.dedup();
    let values = rows
        .iter()
        .map(|row| figure(&row.outcome))
        .filter(|value| *value > 0.0);
    let (low, high) = values.fold((f64::MAX, 1.0_f64), |(low, high), value| {
        (low.min(value), high.max(value))
    });
    let (low, high) = (low.min(high) / 2.0, high * 1.2);

    let count = groups.len();
    let height = FRAME_HEIGHT + GROUP_HEIGHT * u32::try_from(count)?;
    let area = SVGBackend::new(path, (WIDTH, height)).into_drawing_area();
    let has_run = |(system, _): &(System, RGBColor)| rows.iter().any(|it| it.system == *system);
    let systems: Vec<_> = SYSTEMS.into_iter().filter(has_run).collect();
    let keys = systems.iter().map(|(it, colour)| (it.name(), *colour));
    let plot = head(&area, title, keys)?;
    let mut chart = ChartBuilder::on(&plot)
        .margin(10)
        .margin_right(30)
        .x_label_area_size(30)
        .y_label_area_size(180)
        .build_cartesian_2d((low..high).log_scale(), 0.0..count as f64)?;
    // The first scenario is at the top.
    let top = |group: usize| (count - group) as f64;
    let name = |at: &f64| {
        let mut names = groups.iter().enumerate();
        let group = names.find(|(group, _)| (top(*group) - at).abs() < 0.5);
        group.map_or(String::new(), |(_, name)| name.clone())
    };
    chart
        .configure_mesh()
        .disable_y_mesh()
        .y_labels(count + 1)
        // Put the labels in the middle of their groups.
        .y_label_offset(i32::try_from(GROUP_HEIGHT / 2)?)
        .y_label_formatter(&name)
        .draw()?;
    for (place, (system, colour)) in systems.iter().enumerate() {
        let own = rows.iter().filter(|row| row.system == *system);
        let bars = own.filter_map(|row| {
            let group = groups.iter().position(|group| *group == label(row))?;
            let upper = top(group) - 0.1 - BAR * place as f64;
            let value = figure(&row.outcome).max(low);
            let corners = [(low, upper), (value, upper - BAR * 0.9)];
            Some(Rectangle::new(corners, colour.filled()))
        });
        chart.draw_series(bars)?;
    }
    area.present()?;
    Ok(())
}

/// Draws the title and the legend. Returns the rest of the drawing area.
fn head<'a>(
    area: &DrawingArea<SVGBackend<'a>, Shift>,
    title: &str,
    colours: impl IntoIterator<Item = (&'static str, RGBColor)>,
) -> Result<DrawingArea<SVGBackend<'a>, Shift>> {
    area.fill(&WHITE)?;
    let (legend, plot) = area
        .titled(title, ("sans-serif", 18))?
        .split_vertically(LEGEND_HEIGHT);
    for (place, (label, colour)) in (1..).zip(colours) {
        let x = KEY_WIDTH * place;
        legend.draw(&Rectangle::new([(x, 6), (x + 12, 16)], colour.filled()))?;
        legend.draw(&Text::new(label, (x + 18, 5), ("sans-serif", 14)))?;
    }
    Ok(plot)
}
