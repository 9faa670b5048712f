//! Reads the metrics of a broker over HTTP, and evaluates them.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

/// Time limit for an answer. A broker with 100 000 queues needs several seconds.
const LIMIT: Duration = Duration::from_secs(60);

/// The metrics at one moment, by series, such as `name{label="x"}`.
#[derive(Clone, Debug, Default)]
pub struct Scrape(BTreeMap<String, f64>);

/// Sends a GET request, with a bearer token if there is one, and returns the body of the answer.
///
/// # Errors
/// When there is no answer, or its status is not 200.
pub async fn get(at: SocketAddr, path: &str, token: Option<&str>) -> Result<String> {
    let login = token.map(|token| format!("Authorization: Bearer {token}\r\n"));
    let (path, headers) = (path.to_owned(), login.unwrap_or_default());
    tokio::task::spawn_blocking(move || get_blocking(at, &path, &headers)).await?
}

fn get_blocking(at: SocketAddr, path: &str, headers: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&at, LIMIT)?;
    stream.set_read_timeout(Some(LIMIT))?;
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: {at}\r\n{headers}Connection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no HTTP")?;
    if head.split(' ').nth(1) != Some("200") {
        bail!("GET {path}: {}", head.lines().next().unwrap_or_default());
    }
    Ok(body.to_owned())
}

impl Scrape {
    /// Reads the metrics of a broker.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn of(at: SocketAddr) -> Result<Self> {
        Ok(Self::parse(&get(at, "/metrics", None).await?))
    }

    fn parse(text: &str) -> Self {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let samples = lines.filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            Some((series.to_owned(), value.parse().ok()?))
        });
        Self(samples.collect())
    }

    /// The sum of all series with this name; 0 if there are none.
    #[must_use]
    pub fn sum(&self, name: &str) -> f64 {
        self.series(name).map(|(_, value)| value).sum()
    }

    /// The sum of all series with this name, as an integer.
    #[must_use]
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "counters are whole and not negative"
    )]
    pub fn total(&self, name: &str) -> u64 {
        self.sum(name) as u64
    }

    /// Labels and values of all series with this name.
    pub fn series<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
        self.0.iter().filter_map(move |(series, value)| {
            let labels = series.strip_prefix(name)?;
            let whole = labels.is_empty() || labels.starts_with('{');
            whole.then_some((labels, *value))
        })
    }

    /// The smallest bucket bound below which a given fraction of a histogram's values lies.
    #[must_use]
    pub fn quantile(&self, name: &str, part: f64) -> f64 {
        let bucket = format!("{name}_bucket");
        let mut buckets: Vec<(f64, f64)> = self
            .series(&bucket)
            .filter_map(|(labels, count)| {
                let bound = labels.split_once("le=\"")?.1.split_once('"')?.0;
                Some((bound.parse().unwrap_or(f64::INFINITY), count))
            })
            .collect();
        buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
        let wanted = self.sum(&format!("{name}_count")) * part;
        let found = buckets.iter().find(|(_, count)| *count >= wanted);
        found.map_or(0.0, |(bound, _)| *bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# TYPE a counter\na_total{x=\"1\"} 2.0\na_total{x=\"2\"} 3\n\
        a_total_more 9\nh_count 10\nh_bucket{le=\"0.1\"} 5\nh_bucket{le=\"2.5\"} 9\n\
        h_bucket{le=\"+Inf\"} 10\n# EOF\n";

    #[test]
    fn series_of_a_name_are_added_up_and_longer_names_are_others() {
        let scrape = Scrape::parse(TEXT);
        assert_eq!(scrape.total("a_total"), 5);
        assert_eq!(scrape.total("nothing"), 0);
    }

    #[test]
    fn a_quantile_is_a_bound_of_the_histogram() {
        let scrape = Scrape::parse(TEXT);
        assert!((scrape.quantile("h", 0.5) - 0.1).abs() < f64::EPSILON);
        assert!((scrape.quantile("h", 0.9) - 2.5).abs() < f64::EPSILON);
        assert!(scrape.quantile("h", 1.0).is_infinite());
    }
}
