//! Suggests a reservation from what a service's replicas have used.

use flotilla_model::Resources;

use super::{Measure, Sample};

/// Fewer points say too little.
const MIN_POINTS: usize = 3;
const CPU_STEP: f64 = 0.01;
const MEMORY_STEP: f64 = (8 << 20) as f64;

/// Returns a reservation for each replica: the CPUs that the busiest one stayed within for 95 % of the time, and the
/// most memory that one has used, plus a fifth.
pub fn suggest_reservation(points: &[(i64, Sample)]) -> Option<Resources> {
    let values = |measure| points.iter().filter_map(move |(_, it)| it.get(measure));
    let mut cpus: Vec<_> = values(Measure::PeakCpu).collect();
    if cpus.len() < MIN_POINTS {
        return None;
    }
    cpus.sort_by(f64::total_cmp);
    let cpu = cpus[(cpus.len() * 95).div_ceil(100) - 1];
    let memory = values(Measure::PeakMemory).reduce(f64::max)? * 1.2;
    let steps = |amount: f64, step: f64| (amount / step).ceil().max(1.0) as u64;
    Some(Resources::new(
        steps(cpu, CPU_STEP).saturating_mul((CPU_STEP * 1e9) as u64),
        steps(memory, MEMORY_STEP).saturating_mul(MEMORY_STEP as u64),
    ))
}
