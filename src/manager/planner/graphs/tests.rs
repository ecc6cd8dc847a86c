//! Tests how samples are summed, averaged, found and turned into a suggestion.

use flotilla_model::Resources;

use super::*;

const MIB: f64 = (1 << 20) as f64;

fn using(cpu: f64, memory: f64) -> Sample {
    Sample::default()
        .with(Measure::Cpu, Some(cpu))
        .with(Measure::PeakCpu, Some(cpu))
        .with(Measure::PeakMemory, Some(memory))
}

fn found(stored: &[u8], series: Series) -> Option<Sample> {
    find_sample(series, stored.len() as u64, |offset| {
        stored[offset as usize..].first_chunk().copied()
    })
}

fn values(stored: &[u8]) -> [Option<f64>; 4] {
    let sample = found(stored, Series::service("web")).expect("stored");
    [
        Measure::Cpu,
        Measure::PeakCpu,
        Measure::PeakMemory,
        Measure::Requests,
    ]
    .map(|measure| sample.get(measure))
}

fn frame_of(samples: &[Sample]) -> Vec<u8> {
    let mut frame = Frame::default();
    for sample in samples {
        frame.add([Series::CLUSTER, Series::service("web")], sample);
    }
    frame.encode()
}

#[test]
fn usage_adds_up_and_peaks_do_not() {
    let stored = frame_of(&[using(1.0, 30.0), Sample::default(), using(2.0, 10.0)]);
    assert_eq!(values(&stored), [Some(3.0), Some(2.0), Some(30.0), None]);
    assert!(found(&stored, Series::node("web")).is_none());
}

#[test]
fn an_average_skips_unknown_values_and_keeps_the_peak_of_memory() {
    let frames = [using(1.0, 30.0), Sample::default(), using(2.0, 10.0)];
    let mean = Frame::mean(frames.iter().map(|it| frame_of(&[*it]))).encode();
    assert_eq!(values(&mean), [Some(1.5), Some(1.5), Some(30.0), None]);
}

#[test]
fn a_full_frame_drops_projects_first() {
    let mut frame = Frame::default();
    let projects = (0..MAX_SERIES).map(|number| Series::project(&number.to_string()));
    let others = [Series::CLUSTER, Series::node("a"), Series::service("web")];
    frame.add(projects.chain(others), &using(1.0, 1.0));
    let stored = frame.encode();
    assert_eq!(stored.len(), MAX_SERIES * RECORD_BYTES);
    assert!(others.iter().all(|it| found(&stored, *it).is_some()));
}

#[test]
fn only_canonical_names_are_frames() {
    assert_eq!(FrameId::parse("0-17"), Some(FrameId::measured(17)));
    for name in ["", "0-017", "0-+17", "3-17", "0--1", "../0-1", "partial"] {
        assert_eq!(FrameId::parse(name), None, "{name}");
    }
}

#[test]
fn a_suggestion_ignores_a_burst_of_cpu_but_not_one_of_memory() {
    let mut points = vec![(0, using(0.25, 50.0 * MIB)); 40];
    assert_eq!(suggest_reservation(&points[..2]), None);
    points.push((0, using(4.0, 100.0 * MIB)));
    let expected = Resources::new(250_000_000, 120 << 20);
    assert_eq!(suggest_reservation(&points), Some(expected));
}
