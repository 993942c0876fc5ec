//! The CPU time of processes, as the kernel reports it in `/proc`.

use std::time::Duration;

/// Returns the CPU time that this process has used so far.
pub(crate) fn own_cpu() -> Option<Duration> {
    cpu(std::process::id())
}

/// Returns the CPU time that a process has used so far.
pub fn cpu(process: u32) -> Option<Duration> {
    parse_stat(&std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?)
}

/// Reads the user and the system time. They are the twelfth and the thirteenth field after the process name, in
/// hundredths of a second. The name may contain any character, and ends at the last bracket.
fn parse_stat(text: &str) -> Option<Duration> {
    let mut fields = text.rsplit(") ").next()?.split(' ').skip(11);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    Some(Duration::from_millis((ticks()? + ticks()?) * 10))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_if_the_process_name_has_brackets() {
        let stat = "7 (a) b) S 3 7 7 0 -1 4 1 0 0 0 150 50 0 0 20 0 1";
        assert_eq!(parse_stat(stat), Some(Duration::from_secs(2)));
        assert_eq!(parse_stat("7 (a) S 3"), None);
        assert!(own_cpu().is_some());
    }
}
