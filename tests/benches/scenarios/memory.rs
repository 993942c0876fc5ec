//! Measures the memory of a store after a million puts of a hundred bytes. Memtables use most of it; the block
//! cache is still empty.

use bench::cluster::{FAST_HEARTBEATS, Settings};
use bench::fill::fill;
use bench::number::float;

use super::context::{Context, Result, VALUE_BYTES};
use super::report::{Report, Table, Target};

const MIB: f64 = 1_048_576.0;

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let settings = Settings { stores: &FAST_HEARTBEATS, ..Settings::DEFAULT };
    let cluster = context.start_cluster(settings).await?;
    let empty = cluster.memory()?;
    let system = cluster.system(VALUE_BYTES, true).await?;
    fill(&system, context.arguments.puts, 1).await?;
    let full = cluster.memory()?;
    let mut table =
        Table::new(&["store", "MiB before the puts", "MiB after the puts", "peak, MiB"]);
    let mib = |bytes: u64| float(bytes) / MIB;
    for ((store, (empty, _)), (full, peak)) in cluster.stores.iter().zip(empty).zip(&full) {
        let cells = [mib(empty), mib(*full), mib(*peak)].map(|figure| format!("{figure:.0}"));
        table.row(std::iter::once(store.id.to_string()).chain(cells));
    }
    let most = full.iter().map(|(now, _)| mib(*now)).fold(0.0, f64::max);
    let what = format!("memory of the largest store after {} puts, MiB", context.arguments.puts);
    Ok(Report::new(table).figure(what, most, Target::AtMost(600.0)))
}
