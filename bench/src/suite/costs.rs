//! The result of `suite --instructions`: its table, its JSON, and which changes are regressions.

use std::fmt;

use anyhow::{Result, ensure};
use serde::Serialize;

/// Per request. Near zero allocations, a single one in a run would exceed any percentage.
const ALLOCATIONS_TOLERATED: f64 = 0.05;

/// The mean of one request.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Cost {
    pub(super) instructions: f64,
    pub(super) allocations: f64,
}

#[derive(Serialize)]
pub(super) struct ShapeCosts {
    name: &'static str,
    measured: Cost,
    baseline: Option<Cost>,
    instructions_change_percent: Option<f64>,
    regressed: bool,
}

impl ShapeCosts {
    pub(super) fn new(name: &'static str, measured: Cost) -> Self {
        Self {
            name,
            measured,
            baseline: None,
            instructions_change_percent: None,
            regressed: false,
        }
    }
}

#[derive(Serialize)]
pub(super) struct Report {
    /// The brokers' versions.
    pub(super) measured: String,
    pub(super) baseline: Option<String>,
    /// Counted for each shape.
    pub(super) requests: u32,
    pub(super) threshold_percent: f64,
    pub(super) shapes: Vec<ShapeCosts>,
}

impl Report {
    pub(super) fn compare(&mut self, build: String, costs: Vec<Cost>) {
        assert_eq!(costs.len(), self.shapes.len());
        self.baseline = Some(build);
        for (shape, baseline) in self.shapes.iter_mut().zip(costs) {
            let instructions = shape.measured.instructions - baseline.instructions;
            let percent = 100.0 * instructions / baseline.instructions;
            let allocations = shape.measured.allocations - baseline.allocations;
            let allocations_max = baseline.allocations * self.threshold_percent / 100.0;
            shape.baseline = Some(baseline);
            shape.instructions_change_percent = Some(percent);
            shape.regressed = percent > self.threshold_percent
                || allocations > allocations_max.max(ALLOCATIONS_TOLERATED);
        }
    }

    pub(super) fn check(&self) -> Result<()> {
        let regressed = self.shapes.iter().filter(|shape| shape.regressed);
        let names: Vec<_> = regressed.map(|shape| shape.name).collect();
        ensure!(
            names.is_empty(),
            "instructions or allocations rose by more than {}%: {}",
            self.threshold_percent,
            names.join(", ")
        );
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:<18}  instructions  allocations", "per request")?;
        if self.baseline.is_some() {
            write!(out, "  baseline: instructions  allocations    change")?;
        }
        for shape in &self.shapes {
            let cost = shape.measured;
            write!(out, "\n{:<18}", shape.name)?;
            write!(out, "{:14.0}{:13.2}", cost.instructions, cost.allocations)?;
            if let Some(cost) = shape.baseline {
                write!(out, "{:24.0}{:13.2}", cost.instructions, cost.allocations)?;
            }
            if let Some(percent) = shape.instructions_change_percent {
                write!(out, "{percent:+9.2}%")?;
            }
            if shape.regressed {
                write!(out, "  regressed")?;
            }
        }
        Ok(())
    }
}

pub(super) fn parse_percent(text: &str) -> Result<f64, &'static str> {
    let number = text.strip_suffix('%').unwrap_or(text).parse().ok();
    number
        .filter(|number: &f64| number.is_finite() && *number >= 0.0)
        .ok_or("expected a percentage of 0 or more")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cost(instructions: f64, allocations: f64) -> Cost {
        Cost {
            instructions,
            allocations,
        }
    }

    fn compared(baseline: Cost, measured: Cost) -> Report {
        let mut report = Report {
            measured: "new".to_owned(),
            baseline: None,
            requests: 1,
            threshold_percent: 2.0,
            shapes: vec![ShapeCosts::new("metadata", measured)],
        };
        report.compare("old".to_owned(), vec![baseline]);
        report
    }

    #[test]
    fn only_instructions_above_the_threshold_fail() {
        let report = |instructions| compared(cost(1000.0, 0.0), cost(instructions, 0.0));
        report(500.0).check().unwrap();
        report(1020.0).check().unwrap();
        let slower = report(1021.0);
        assert!(
            slower
                .check()
                .unwrap_err()
                .to_string()
                .ends_with("2%: metadata")
        );
        assert!(slower.to_string().ends_with("+2.10%  regressed"));
        let json = serde_json::to_value(slower).unwrap();
        assert_eq!(json["shapes"][0]["baseline"]["instructions"], 1000.0);
        assert_eq!(json["shapes"][0]["regressed"], true);
    }

    #[test]
    fn new_allocations_fail_unless_they_are_rare() {
        let passes = |old, new| compared(cost(1.0, old), cost(1.0, new)).check().is_ok();
        assert!(passes(0.0, 0.01));
        assert!(!passes(0.0, 1.0));
        assert!(passes(100.0, 102.0));
        assert!(!passes(100.0, 103.0));
    }

    #[test]
    fn a_threshold_is_a_finite_percentage() {
        assert_eq!(parse_percent("0.5%"), Ok(0.5));
        for text in ["NaN", "inf", "-1", ""] {
            assert!(parse_percent(text).is_err(), "{text}");
        }
    }
}
