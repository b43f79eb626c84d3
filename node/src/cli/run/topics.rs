//! The settings of topics: the limits of the node's pub/sub messaging.

use std::time::Duration;

use banyan_runtime::topics::Settings as TopicSettings;
use banyan_system::text;
use banyan_topics::Config;
use clap::Args;

/// The memory that is allowed for each of `--topics-max-values`, in bytes.
const VALUE_BYTES: usize = 670;

#[derive(Debug, Args)]
pub(crate) struct TopicArgs {
    /// The maximum number of retained messages on this node; together they may use 670 bytes per message, or 256 MiB
    /// [default: 400000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=5_000_000))]
    topics_max_values: Option<u32>,
    /// The maximum number of filters across this node's listeners and MQTT clients; use the same value on all nodes
    /// [default: 16384]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=250_000))]
    topics_max_filters: Option<u32>,
    /// The memory limit for messages queued for listeners and MQTT sessions [default: 128MiB]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| size(text, 1 << 20, 2 << 30))]
    topics_queue: Option<usize>,
    /// Save retained and queued messages to disk only at this interval, to reduce wear on an SD card. A crash loses the unsaved
    /// ones unless another node has them [default: save each before acknowledging it]
    #[arg(long, value_name = "TIME", value_parser = time)]
    topics_save_interval: Option<Duration>,
}

impl TopicArgs {
    pub(super) fn settings(&self) -> TopicSettings {
        let mut config = Config::default();
        config.values = self.topics_max_values.map_or(config.values, |values| values as usize);
        config.values_bytes = config.values_bytes.max(config.values.saturating_mul(VALUE_BYTES));
        config.filters = self.topics_max_filters.map_or(config.filters, |filters| filters as usize);
        config.queue_bytes = self.topics_queue.unwrap_or(config.queue_bytes);
        TopicSettings { config, save_interval: self.topics_save_interval.filter(|interval| !interval.is_zero()) }
    }
}

pub(super) fn size(text: &str, least: usize, most: usize) -> Result<usize, String> {
    let size =
        text::bytes(text).and_then(|size| usize::try_from(size).ok()).filter(|size| (least..=most).contains(size));
    size.ok_or_else(|| format!("expected {least} to {most} bytes, such as 4096, 64KiB or 16MiB"))
}

pub(super) fn time(text: &str) -> Result<Duration, &'static str> {
    let time = text::duration(text).filter(|time| *time <= Duration::from_secs(3650 * 86_400));
    time.ok_or("write a time of at most ten years, as in 30s, 10m or 14d")
}
