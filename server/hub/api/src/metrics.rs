//! Prometheus metrics. Each scrape reads the current values into a [`Snapshot`], which `prometheus-client` encodes.
//! Label values come from closed sets, so the number of series does not depend on files, users or machines.

pub mod families;
pub(crate) mod host;
pub(crate) mod peers;
pub(crate) mod requests;
pub(crate) mod server;
pub(crate) mod verdicts;

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, prometheus_text};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use crate::metrics::families::Family;

pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The samples of one scrape. A value that is unknown has no sample.
#[derive(Debug, Default)]
pub(crate) struct Snapshot(Vec<Sample>);

#[derive(Debug)]
struct Sample {
    family: &'static Family,
    labels: Vec<(&'static str, String)>,
    value: Value,
}

#[derive(Debug)]
pub(crate) enum Value {
    Integer(u64),
    Seconds(f64),
    Histogram(Histogram),
}

impl<T: Into<u64>> From<T> for Value {
    fn from(value: T) -> Self {
        Self::Integer(value.into())
    }
}

impl Snapshot {
    /// Adds a sample with one value for each of the family's labels.
    pub(crate) fn add(&mut self, family: &'static Family, labels: &[&str], value: impl Into<Value>) {
        debug_assert_eq!(labels.len(), family.labels.len(), "{}", family.name);
        let labels = family.labels.iter().zip(labels).map(|(name, value)| (*name, (*value).to_owned())).collect();
        self.0.push(Sample { family, labels, value: value.into() });
    }

    pub(crate) fn add_known(&mut self, family: &'static Family, labels: &[&str], value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.add(family, labels, value);
        }
    }

    /// Returns the samples in the Prometheus text format.
    pub(crate) fn into_text(mut self) -> Result<String, fmt::Error> {
        self.0.sort_by_key(|sample| sample.family.name);
        let (mut registry, mut out) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut out, &registry).map(|()| out)
    }
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for samples in self.0.chunk_by(|a, b| a.family.name == b.family.name) {
            let Some(&Sample { family, .. }) = samples.first() else { continue };
            // The encoder appends this suffix to counters.
            let name = family.name.trim_end_matches("_total");
            let mut encoder = encoder.encode_descriptor(name, family.help, None, family.kind())?;
            if let [sample] = samples
                && sample.labels.is_empty()
            {
                sample.metric().encode(encoder)?;
                continue;
            }
            for sample in samples {
                sample.metric().encode(encoder.encode_family(&sample.labels)?)?;
            }
        }
        Ok(())
    }
}

impl Sample {
    fn metric(&self) -> Box<dyn EncodeMetric> {
        match (&self.value, self.family.is_counter()) {
            (Value::Integer(value), true) => Box::new(ConstCounter::new(*value)),
            (Value::Integer(value), false) => Box::new(ConstGauge::new(*value)),
            (Value::Seconds(value), true) => Box::new(ConstCounter::new(*value)),
            (Value::Seconds(value), false) => Box::new(ConstGauge::new(*value)),
            (Value::Histogram(histogram), _) => Box::new(histogram.clone()),
        }
    }
}
