//! Metrics of the process: memory, file descriptors, threads, CPU time.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use util::metrics::{FloatGauge, Gauge, Registry, Unit};

/// The metrics. They are updated when a client reads them.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    resident: Gauge,
    descriptors: Gauge,
    threads: Gauge,
    seconds: FloatGauge,
}

impl Process {
    /// Registers the metrics.
    pub(crate) fn new(registry: &Registry) -> Self {
        let registry = registry.within("process");
        Process {
            resident: registry.gauge("resident", Unit::Bytes, "Memory that is in use"),
            descriptors: registry.gauge("descriptors", Unit::Count, "Files and connections open"),
            threads: registry.gauge("threads", Unit::Count, "Threads"),
            seconds: registry.float_gauge("cpu", Unit::Seconds, "CPU time since the start"),
        }
    }

    /// Updates the metrics. If the system does not provide a value, the old one remains.
    pub(crate) fn measure(&self) {
        if let Ok(status) = std::fs::read_to_string("/proc/self/status") {
            let number = |name: &str| {
                let line = status.lines().find_map(|line| line.strip_prefix(name))?;
                line.split_whitespace().next()?.parse::<i64>().ok()
            };
            number("VmRSS:").map(|kib| self.resident.set(kib << 10));
            number("Threads:").map(|threads| self.threads.set(threads));
        }
        if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
            // One of the descriptors belongs to this directory itself.
            let count = open.count().saturating_sub(1);
            self.descriptors.set(i64::try_from(count).unwrap_or(i64::MAX));
        }
        if let Ok(used) = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)) {
            self.seconds.set(used.as_secs_f64());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metrics_have_the_values_of_the_system() {
        let registry = Registry::new("tinykv");
        let process = Process::new(&registry);
        assert!(registry.text().contains("tinykv_process_threads 0\n"));
        process.measure();
        assert!(process.threads.get() >= 1 && process.descriptors.get() >= 3);
        assert!(process.resident.get() > 1 << 20);
        assert!(process.seconds.get() > 0.0);
    }
}
