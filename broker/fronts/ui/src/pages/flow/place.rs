//! Decides where the boxes of the flow stand. The order depends on names only, so rows keep their
//! places while their rates and verdicts change.

use super::FLOW_ROWS_MAX;
use super::row::FlowRow;

/// Distance between the middles of two rows.
pub(super) const STEP: usize = 57;

/// The middle of the first row.
const FIRST: usize = 48;

/// The middles of all boxes, from the top.
#[derive(Debug)]
pub(super) struct Placed {
    pub(super) rows: Vec<usize>,
    /// Each source with its address.
    pub(super) sources: Vec<(String, usize)>,
    /// The middle of the lowest box.
    pub(super) bottom: usize,
}

/// Sorts the rows by their main source, and puts each source at the mean of its rows.
pub(super) fn place(rows: &mut [FlowRow]) -> Placed {
    rows.sort_by_cached_key(|row| {
        let main = row.inputs.first().map(|it| it.source.clone());
        (main.is_none(), main, row.object.href.to_string())
    });
    let mains = rows.iter().filter_map(|row| row.inputs.first());
    let others = rows.iter().flat_map(|row| row.inputs.iter().skip(1));
    let mut names: Vec<&str> = Vec::new();
    for input in mains.chain(others) {
        if names.len() < FLOW_ROWS_MAX && !names.contains(&input.source.as_str()) {
            names.push(&input.source);
        }
    }
    let slots = rows.len().max(names.len()).max(1);
    let bottom = FIRST + (slots - 1) * STEP;
    let first = FIRST + (slots - rows.len()) * STEP / 2;
    let middles: Vec<usize> = (0..rows.len()).map(|row| first + row * STEP).collect();
    let mean = |name: &str| {
        let fed = rows.iter().zip(&middles);
        let fed = fed.filter(|(row, _)| row.inputs.iter().any(|it| it.source == name));
        let fed: Vec<usize> = fed.map(|(_, y)| *y).collect();
        fed.iter().sum::<usize>() / fed.len().max(1)
    };
    let sources = names.into_iter().map(|name| (name.to_owned(), mean(name)));
    let mut sources: Vec<(String, usize)> = sources.collect();
    sources.sort_by(|one, other| (one.1, &one.0).cmp(&(other.1, &other.0)));
    let (count, mut highest) = (sources.len(), FIRST);
    for (index, (_, y)) in sources.iter_mut().enumerate() {
        let lowest = bottom - (count - 1 - index) * STEP;
        *y = (*y).max(highest).min(lowest);
        highest = *y + STEP;
    }
    Placed {
        rows: middles,
        sources,
        bottom,
    }
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1;

    use super::*;

    fn row(name: &str, topics: &[&str]) -> FlowRow {
        let inflow = |topic: &&str| v1::Inflow {
            topic: format!("topic/a/{topic}"),
            ..v1::Inflow::default()
        };
        let queue = v1::Summary {
            address: format!("queue/a/{name}"),
            activity: Some(v1::Activity {
                inflows: topics.iter().map(inflow).collect(),
                ..v1::Activity::default()
            }),
            ..v1::Summary::default()
        };
        FlowRow::of_queue(&queue, "a").unwrap()
    }

    #[test]
    fn rows_follow_their_source_in_any_order_and_it_stands_at_their_mean() {
        for turn in 0..4 {
            let mut rows = [
                row("d", &["s"]),
                row("a", &[]),
                row("b", &["t"]),
                row("c", &["s"]),
            ];
            rows.rotate_left(turn);
            let placed = place(&mut rows);
            assert_eq!(rows.map(|it| it.object.title), ["c", "d", "b", "a"]);
            let middles: Vec<usize> = placed.sources.iter().map(|it| it.1).collect();
            assert_eq!(middles, [FIRST + STEP / 2, FIRST + 2 * STEP]);
        }
    }

    #[test]
    fn sources_never_overlap_or_leave_the_picture() {
        let names: Vec<String> = (0..16).map(|it| format!("t{it}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        for count in 1..=FLOW_ROWS_MAX {
            for topics in 1..=4 {
                let fed = |it: usize| row(names[it], &names[it..it + topics]);
                let mut rows: Vec<FlowRow> = (0..count).map(fed).collect();
                let placed = place(&mut rows);
                let middles: Vec<usize> = placed.sources.iter().map(|it| it.1).collect();
                assert!(middles.is_sorted_by(|a, b| a + STEP <= *b), "{placed:?}");
                let mut all = middles.iter().chain(&placed.rows);
                assert!(all.all(|y| (FIRST..=placed.bottom).contains(y)));
                assert!(middles.len() <= FLOW_ROWS_MAX);
            }
        }
    }
}
