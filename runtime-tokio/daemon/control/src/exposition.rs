//! Writes metrics in the Prometheus text format 0.0.4, or in OpenMetrics 1.0 for clients that
//! prefer it. The formats differ only in counter family names and the end marker.

use std::fmt::{Display, Write};

use quorate_runtime_tokio::durations::Durations;

/// A metrics exposition format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Text,
    OpenMetrics,
}

impl Format {
    /// Chooses OpenMetrics if the `Accept` headers list it and do not prefer plain text.
    pub fn wanted<'a>(accepted: impl Iterator<Item = &'a str>) -> Format {
        let ranges: Vec<&str> =
            accepted.flat_map(|value| value.split(',')).map(str::trim).collect();
        let weight = |kind: &str| {
            let of_kind = ranges.iter().filter(|range| range.starts_with(kind));
            of_kind.map(|range| weight_per_mille(range)).max().unwrap_or(0)
        };
        let open_metrics = weight("application/openmetrics-text");
        let wants = open_metrics > 0 && open_metrics >= weight("text/plain");
        if wants { Format::OpenMetrics } else { Format::Text }
    }

    /// Returns the format's media type. Prometheus 3 rejects responses of an unknown type.
    pub fn content_type(self) -> &'static str {
        match self {
            Format::Text => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// Returns the `q` weight of a media range, in thousandths.
fn weight_per_mille(range: &str) -> u32 {
    let weight = range.split(';').find_map(|part| part.trim().strip_prefix("q="));
    weight.map_or(1_000, |q| q.parse::<f32>().map_or(0, |q| (q * 1_000.0) as u32))
}

/// The labels of a sample, as pairs of a static name and a value.
pub type Labels<'a> = &'a [(&'static str, &'a str)];

/// A metrics document under construction.
#[derive(Debug)]
pub struct Exposition {
    format: Format,
    text: String,
    /// The name of the metric whose samples are being written.
    name: String,
}

impl Exposition {
    pub fn new(format: Format) -> Exposition {
        Exposition { format, text: String::new(), name: String::new() }
    }

    /// Starts a gauge.
    pub fn gauge(&mut self, name: &str, help: &str) -> &mut Exposition {
        self.begin(name, name, "gauge", help)
    }

    /// Starts a counter. The name must end in `_total`.
    pub fn counter(&mut self, name: &str, help: &str) -> &mut Exposition {
        let family = match self.format {
            Format::Text => name,
            Format::OpenMetrics => name.trim_end_matches("_total"),
        };
        self.begin(family, name, "counter", help)
    }

    /// Starts a histogram of durations. The name must end in `_seconds`.
    pub fn histogram(&mut self, name: &str, help: &str) -> &mut Exposition {
        self.begin(name, name, "histogram", help)
    }

    fn begin(&mut self, family: &str, name: &str, kind: &str, help: &str) -> &mut Exposition {
        name.clone_into(&mut self.name);
        self.add(format_args!("# HELP {family} {help}\n# TYPE {family} {kind}\n"));
        self
    }

    /// Writes one sample of the current metric.
    pub fn sample(&mut self, labels: Labels<'_>, value: impl Display) -> &mut Exposition {
        self.line("", labels, &value);
        self
    }

    /// Writes the only sample of the current metric, if its value is known.
    pub fn optional(&mut self, value: Option<impl Display>) {
        value.into_iter().for_each(|value| self.line("", &[], &value));
    }

    /// Writes a sample for each item, with the item's name as the value of `label`.
    pub fn each<T, V: Display>(
        &mut self,
        label: &'static str,
        items: &[(impl AsRef<str>, T)],
        read: impl Fn(&T) -> V,
    ) {
        for (name, item) in items {
            self.sample(&[(label, name.as_ref())], read(item));
        }
    }

    /// Writes the buckets, sum and count of the current histogram.
    pub fn durations(&mut self, labels: Labels<'_>, durations: &Durations) -> &mut Exposition {
        for (end_us, count) in durations.up_to() {
            // Use the canonical number format (`0.005`, `1.0`), so that a series has the same
            // labels in both formats.
            let end_s = format!("{:?}", end_us as f64 / 1e6);
            self.line("_bucket", &[labels, &[("le", &end_s)]].concat(), &count);
        }
        self.line("_bucket", &[labels, &[("le", "+Inf")]].concat(), &durations.count());
        self.line("_sum", labels, &(durations.sum_us() as f64 / 1e6));
        self.line("_count", labels, &durations.count());
        self
    }

    /// Finishes the document and returns its text.
    pub fn end(mut self) -> String {
        if self.format == Format::OpenMetrics {
            self.text.push_str("# EOF\n");
        }
        self.text
    }

    fn line(&mut self, suffix: &str, labels: Labels<'_>, value: &dyn Display) {
        let name = std::mem::take(&mut self.name);
        self.add(format_args!("{name}{suffix}"));
        self.name = name;
        for (n, (label, value)) in labels.iter().enumerate() {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let before = if n == 0 { '{' } else { ',' };
            self.add(format_args!("{before}{label}=\"{value}\""));
        }
        let end = if labels.is_empty() { "" } else { "}" };
        self.add(format_args!("{end} {value}\n"));
    }

    fn add(&mut self, text: std::fmt::Arguments<'_>) {
        self.text.write_fmt(text).expect("writing to a String cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn written(format: Format) -> String {
        let mut out = Exposition::new(format);
        out.counter("a_total", "Of a").sample(&[("reason", "\"x\"\\\n")], 7);
        let mut durations = Durations::default();
        durations.add(Duration::from_millis(700));
        out.histogram("b_seconds", "Of b").durations(&[], &durations);
        out.end()
    }

    #[test]
    fn both_formats_are_well_formed() {
        let (text, open) = (written(Format::Text), written(Format::OpenMetrics));
        assert!(text.starts_with("# HELP a_total Of a\n# TYPE a_total counter\n"));
        assert!(open.starts_with("# HELP a Of a\n# TYPE a counter\n") && open.ends_with("# EOF\n"));
        for text in [text, open] {
            assert!(text.contains("\na_total{reason=\"\\\"x\\\"\\\\\\n\"} 7\n"), "{text}");
            assert!(
                text.contains("b_seconds_bucket{le=\"0.5\"} 0\nb_seconds_bucket{le=\"1.0\"} 1\n")
            );
            assert!(text.contains("b_seconds_sum 0.7\nb_seconds_count 1\n"), "{text}");
        }
    }

    #[test]
    fn openmetrics_is_negotiated_from_accept() {
        let wanted = |accept: &str| Format::wanted([accept].into_iter());
        assert_eq!(Format::wanted([].into_iter()), Format::Text);
        assert_eq!(wanted("*/*"), Format::Text);
        assert_eq!(
            wanted("text/plain;version=0.0.4;q=0.9,application/openmetrics-text;q=0.2"),
            Format::Text
        );
        let prometheus = "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.1";
        assert_eq!(wanted(prometheus), Format::OpenMetrics);
    }
}
