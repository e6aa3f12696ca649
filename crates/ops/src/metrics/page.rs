// SPDX-License-Identifier: Apache-2.0
//! Writes families of metrics named `polylog_…` in the text format of Prometheus.
//!
//! Owns: prefixes, suffixes and the escaping of labels. Must not know: which metrics exist.

use crate::histogram::Histogram;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;
use prometheus_client::registry::{Registry, Unit};
use std::fmt::{self, Write};

/// Returns the text of the families that `write` puts on a page. Several such texts join into a valid page.
///
/// # Errors
/// None in practice: writing to a `String` cannot fail.
pub fn render(write: impl Fn(&mut Page<'_, '_>) -> fmt::Result + Send + Sync + 'static) -> Result<String, fmt::Error> {
    let mut registry = Registry::with_prefix("polylog");
    registry.register_collector(Box::new(Writer(write)));
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry)?;
    Ok(text)
}

/// Writes one family under its whole name, for samples whose labels [`encode_labels`] has encoded once for many
/// families and scrapes. A name that ends in `_total` is a counter.
///
/// # Errors
/// None in practice: writing to a `String` cannot fail.
pub fn write_family<'a>(
    out: &mut String,
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = (&'a String, u64)>,
) -> fmt::Result {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}")?;
    samples.into_iter().try_for_each(|(labels, value)| writeln!(out, "{name}{labels} {value}"))
}

/// Returns the labels with their braces.
pub fn encode_labels(labels: &[(&str, &str)]) -> String {
    let escaped = |value: &str| value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let pairs: Vec<_> = labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect();
    format!("{{{}}}", pairs.join(","))
}

/// A label's name and value.
pub type Label = (&'static str, String);
pub type Samples<T> = Vec<(Vec<Label>, T)>;

/// Encodes metric families in sequence.
pub struct Page<'a, 'b> {
    encoder: &'a mut DescriptorEncoder<'b>,
}

/// A metric's unit.
#[derive(Clone, Copy)]
pub enum Measure {
    Count,
    Bytes,
    Seconds,
}

impl Measure {
    fn unit(self) -> Option<Unit> {
        match self {
            Measure::Count => None,
            Measure::Bytes => Some(Unit::Bytes),
            Measure::Seconds => Some(Unit::Seconds),
        }
    }
}

impl Page<'_, '_> {
    /// Writes a family of gauges.
    pub fn levels(&mut self, name: &str, of: Measure, help: &str, samples: Samples<u64>) -> fmt::Result {
        let unit = of.unit();
        let mut metric = self.encoder.encode_descriptor(name, help, unit.as_ref(), MetricType::Gauge)?;
        for (labels, value) in samples {
            metric.encode_family(&labels)?.encode_gauge(&value)?;
        }
        Ok(())
    }

    /// Writes a family of counters.
    pub fn counts(&mut self, name: &str, of: Measure, help: &str, samples: Samples<u64>) -> fmt::Result {
        let unit = of.unit();
        let mut metric = self.encoder.encode_descriptor(name, help, unit.as_ref(), MetricType::Counter)?;
        for (labels, value) in samples {
            metric.encode_family(&labels)?.encode_counter(&value, None::<&Exemplar<NoLabelSet, u64>>)?;
        }
        Ok(())
    }

    /// Writes a family of histograms.
    pub fn durations(&mut self, name: &str, help: &str, samples: Samples<&Histogram>) -> fmt::Result {
        let unit = Measure::Seconds.unit();
        let mut metric = self.encoder.encode_descriptor(name, help, unit.as_ref(), MetricType::Histogram)?;
        for (labels, histogram) in samples {
            let (sum, count, buckets) = histogram.read();
            metric.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }
}

/// Returns a single sample without labels.
pub fn one<T>(value: T) -> Samples<T> {
    vec![(Vec::new(), value)]
}

/// Returns one sample for each value of the label `name`.
pub fn labelled<T>(name: &'static str, values: impl IntoIterator<Item = (impl ToString, T)>) -> Samples<T> {
    values.into_iter().map(|(label, value)| (vec![(name, label.to_string())], value)).collect()
}

struct Writer<F>(F);

impl<F> fmt::Debug for Writer<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Writer")
    }
}

impl<F: Fn(&mut Page<'_, '_>) -> fmt::Result + Send + Sync + 'static> Collector for Writer<F> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        (self.0)(&mut Page { encoder: &mut encoder })
    }
}
