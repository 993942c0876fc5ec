//! The CPU time and the memory of processes, as the kernel reports them in `/proc`.

use std::time::Duration;

/// Returns the CPU time that this process has used so far.
pub(crate) fn own_cpu() -> Option<Duration> {
    cpu(std::process::id())
}

/// Returns the CPU time that a process has used so far.
pub(crate) fn cpu(process: u32) -> Option<Duration> {
    parse_stat(&std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?)
}

/// Returns the present and the maximum resident memory of a process, in bytes.
pub(crate) fn memory(process: u32) -> Option<(u64, u64)> {
    let text = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    Some((parse_status(&text, "VmRSS:")?, parse_status(&text, "VmHWM:")?))
}

/// Reads the user and the system time. They are the twelfth and the thirteenth field after the process name, in
/// hundredths of a second. The name may contain any character, and ends at the last bracket.
fn parse_stat(text: &str) -> Option<Duration> {
    let mut fields = text.rsplit(") ").next()?.split(' ').skip(11);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    Some(Duration::from_millis((ticks()? + ticks()?) * 10))
}

/// Reads a line such as `VmRSS:     1234 kB`.
fn parse_status(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = rest.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_the_kernel_are_read_even_if_a_process_has_an_odd_name() {
        let stat = "7 (a) b) S 3 7 7 0 -1 4 1 0 0 0 150 50 0 0 20 0 1";
        assert_eq!(parse_stat(stat), Some(Duration::from_secs(2)));
        assert_eq!(parse_stat("7 (a) S 3"), None);
        let status = "Name:\ta\nVmHWM:\t    2048 kB\nVmRSS:\t    1024 kB\n";
        assert_eq!(parse_status(status, "VmRSS:"), Some(1 << 20));
        assert_eq!(parse_status(status, "VmSwap:"), None);
        assert!(own_cpu().is_some());
    }
}
