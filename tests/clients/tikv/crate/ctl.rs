//! Replaces the file with which the crate's tests count regions. The scheduler does not have PD's HTTP interface.

use std::process::Command;

pub async fn get_region_count() -> tikv_client::Result<u64> {
    let bin = std::env::var("BIN").expect("common.sh sets it");
    let output = Command::new(format!("{bin}/tinykv-ctl"))
        .args(["--scheduler", &super::pd_addrs()[0], "--output", "json", "regions"])
        .output()?;
    assert!(output.status.success(), "{output:?}");
    Ok(String::from_utf8_lossy(&output.stdout).matches("\"region\":").count() as u64)
}
