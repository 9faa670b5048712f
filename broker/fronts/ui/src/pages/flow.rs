//! The picture of the flow, in fixed columns: topics and exchanges, bindings, queues and groups,
//! consumers, dead letters.

mod place;
mod row;

use maud::{Html, html};
use millrace_proto::v1;

use super::parts::{Tone, aside, card};
use crate::text::{Plain, Short};
use place::{Placed, STEP};
pub(super) use row::{FlowRow, Tile};
use row::{Stream, source_tile};

/// Rows of the picture. The other queues and groups are one box.
pub(super) const FLOW_ROWS_MAX: usize = 12;

/// The left edge and the width of a column of boxes.
#[derive(Clone, Copy)]
struct Column(usize, usize);

const SOURCES: Column = Column(0, 186);
const OBJECTS: Column = Column(410, 240);
const CONSUMERS: Column = Column(750, 190);
const DEAD: Column = Column(990, 150);

/// The content of one picture.
pub(super) struct Flow<'a> {
    pub(super) rows: Vec<FlowRow>,
    /// The sources of which more than the name is known.
    pub(super) topics: &'a [v1::Summary],
    /// The namespace that names are shown without.
    pub(super) scope: &'a str,
    /// A box for the rows that are left out.
    pub(super) more: Option<Tile>,
}

impl Flow<'_> {
    pub(super) fn card(mut self, title: &str) -> Html {
        let placed = place::place(&mut self.rows);
        let last_row = placed.rows.last().copied().unwrap_or_default();
        let more_at = last_row + STEP;
        let bottom = placed.bottom.max(self.more.as_ref().map_or(0, |_| more_at));
        let picture = html! {
            svg.pic.map viewBox={ "-3 0 1146 " (bottom + 28) } role="group"
                aria-label="The flow of messages, from left to right" {
                text y="12" { "Topics and exchanges" }
                text x="280" y="12" { "Bindings" }
                text x=(OBJECTS.0) y="12" { "Queues and groups" }
                text x=(CONSUMERS.0) y="12" { "Consumers" }
                text x=(DEAD.0) y="12" { "Dead letters" }
                (lines(&self.streams(&placed)))
                @for (address, y) in &placed.sources {
                    (tile(&source_tile(address, self.topics, self.scope), SOURCES, *y))
                }
                @for (row, y) in self.rows.iter().zip(&placed.rows) { (boxes(row, *y)) }
                @if let Some(more) = &self.more { (tile(more, OBJECTS, more_at)) }
            }
        };
        card("flow", title, aside("Wider lines carry more"), picture)
    }

    /// Each line of the picture, with its path.
    fn streams(&self, placed: &Placed) -> Vec<(Stream, String)> {
        let mut streams = Vec::new();
        for (address, source_y) in &placed.sources {
            let fed = self.rows.iter().zip(&placed.rows).filter_map(|(row, y)| {
                let input = row.inputs.iter().find(|it| it.source == *address)?;
                Some((input.stream, *y))
            });
            let fed: Vec<(Stream, usize)> = fed.collect();
            let gap = (32 / fed.len().max(1)).min(9);
            let first = source_y - gap * fed.len().saturating_sub(1) / 2;
            for (index, (stream, y)) in fed.into_iter().enumerate() {
                let (x, from) = (SOURCES.1, first + index * gap);
                let path = format!("M{x} {from}C236 {from} 226 {y} 276 {y}H{}", OBJECTS.0);
                streams.push((stream, path));
            }
        }
        for (row, y) in self.rows.iter().zip(&placed.rows) {
            let path = format!("M{} {y}H{}", OBJECTS.0 + OBJECTS.1, CONSUMERS.0);
            streams.push((row.output, path));
            if let Some((stream, _)) = &row.dead {
                let path = format!("M{} {y}H{}", CONSUMERS.0 + CONSUMERS.1, DEAD.0);
                streams.push((*stream, path));
            }
        }
        streams
    }
}

fn lines(streams: &[(Stream, String)]) -> Html {
    let joined = |test: fn(Stream) -> bool| -> String {
        let chosen = streams.iter().filter(|(stream, _)| test(*stream));
        chosen.map(|(_, path)| path.as_str()).collect()
    };
    html! {
        path.still d=(joined(|it| it == Stream::Still)) {}
        path.cut.dim d=(joined(|it| it == Stream::Unknown)) {}
        g.race {
            @for (stream, path) in streams {
                @if let Stream::Moving(rate) = stream {
                    path stroke-width=(width(*rate)) d=(path) {}
                }
            }
        }
        path.drops d=(joined(|it| matches!(it, Stream::Moving(_)))) {}
        path.cut.bad d=(joined(|it| it == Stream::Cut)) {}
    }
}

/// The logarithm of a rate, in five steps.
fn width(rate: f64) -> usize {
    let steps = [10.0, 100.0, 1_000.0, 10_000.0];
    [4, 6, 8, 11, 14][steps.iter().filter(|step| rate >= **step).count()]
}

/// The boxes of a row, and the words on its lines.
fn boxes(row: &FlowRow, y: usize) -> Html {
    let above = |stream: Stream| match stream {
        Stream::Moving(rate) => y - 6 - width(rate) / 2,
        _ => y - 7,
    };
    let is_cut = row.output == Stream::Cut;
    html! {
        @if let Some(main) = row.inputs.first() {
            @let others = row.inputs.len() - 1;
            text.key x="280" y=(above(main.stream)) {
                (Short(&main.label, if others > 0 { 14 } else { 18 }))
                @if others > 0 { " +" (others) }
            }
        }
        (tile(&row.object, OBJECTS, y))
        text.r.c[is_cut].bad[is_cut] x=(CONSUMERS.0 - 10) y=(above(row.output)) { (row.done) }
        (tile(&row.consumers, CONSUMERS, y))
        @if let Some((_, dead)) = &row.dead { (tile(dead, DEAD, y)) }
    }
}

/// A box whose middle is at `y`. Its texts are cut by the usual width of a character.
fn tile(tile: &Tile, Column(x, width): Column, y: usize) -> Html {
    let room = width - 24;
    let title_chars = room.saturating_sub(tile.figure.len() * 7) * 10 / 84;
    let is_marked = tile.tone != Tone::Calm;
    html! {
        a.(tile.tone.class()).gone[tile.is_absent] href=(tile.href)
            transform={ "translate(" (x) " " (y - 24) ")" } {
            @if tile.title.chars().count() > title_chars { title { (Plain(&tile.title)) } }
            rect width=(width) height="48" rx="8" {}
            text.n x="12" y="20" { (Short(&tile.title, title_chars)) }
            text.c[is_marked] x="12" y="37" { (Short(&tile.line, room * 10 / 60)) }
            @if !tile.figure.is_empty() { text.r x=(width - 12) y="20" { (tile.figure) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_one_of_five_widths() {
        let rates = [0.1, 10.0, 999.0, 1_000.0, 1e9];
        assert_eq!(rates.map(width), [4, 6, 8, 11, 14]);
    }

    #[test]
    fn markup_in_a_name_stays_text_and_unknown_figures_are_no_zeros() {
        let queue = v1::Summary {
            address: "queue/shop/<i>\"".to_owned(),
            ..v1::Summary::default()
        };
        let flow = Flow {
            rows: FlowRow::of_queue(&queue, "shop").into_iter().collect(),
            topics: &[],
            scope: "shop",
            more: None,
        };
        let picture = flow.card("Flow").into_string();
        assert!(picture.contains("&lt;i&gt;&quot;"), "{picture}");
        for wrong in ["<i>", "0/s", "0 waiting", "Nobody"] {
            assert!(!picture.contains(wrong), "{wrong}: {picture}");
        }
    }
}
