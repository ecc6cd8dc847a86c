//! Findings and their text.

use std::fmt;

/// The results of all checks.
#[derive(Debug, Default)]
pub struct Report {
    /// The findings, under the name of their host.
    pub(crate) sections: Vec<(String, Vec<Finding>)>,
}

impl Report {
    /// Returns the number of failed checks. Warnings do not count.
    pub fn failures(&self) -> usize {
        let all = self.sections.iter().flat_map(|(_, findings)| findings);
        all.filter(|it| it.is_failure()).count()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (title, findings) in &self.sections {
            writeln!(f, "{title}")?;
            for finding in findings {
                writeln!(f, "{finding}")?;
            }
        }
        Ok(())
    }
}

/// The result of one check.
#[derive(Debug)]
pub(crate) struct Finding {
    check: &'static str,
    text: String,
    verdict: Verdict,
}

/// Each problem carries its fix.
#[derive(Debug)]
enum Verdict {
    Ok,
    Warning(String),
    Failure(String),
}

impl Finding {
    pub(crate) fn new(check: &'static str, text: impl Into<String>) -> Self {
        Self {
            check,
            text: text.into(),
            verdict: Verdict::Ok,
        }
    }

    pub(crate) const fn is_failure(&self) -> bool {
        matches!(self.verdict, Verdict::Failure(_))
    }

    pub(crate) fn warning(mut self, fix: impl Into<String>) -> Self {
        self.verdict = Verdict::Warning(fix.into());
        self
    }

    pub(crate) fn failure(mut self, fix: impl Into<String>) -> Self {
        self.verdict = Verdict::Failure(fix.into());
        self
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (label, fix) = match &self.verdict {
            Verdict::Ok => ("ok", None),
            Verdict::Warning(fix) => ("WARN", Some(fix)),
            Verdict::Failure(fix) => ("FAIL", Some(fix)),
        };
        write!(f, "  {label:4} {}: {}", self.check, self.text)?;
        fix.map_or(Ok(()), |fix| write!(f, "\n       fix: {fix}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_have_a_fix_but_do_not_fail() {
        let findings = vec![
            Finding::new("a", "good"),
            Finding::new("b", "odd").warning("this"),
            Finding::new("c", "bad").failure("that"),
        ];
        let sections = vec![("host".to_owned(), findings)];
        let report = Report { sections };
        assert_eq!(report.failures(), 1);
        assert_eq!(
            report.to_string(),
            "host\n  ok   a: good\n  WARN b: odd\n       fix: this\n  FAIL c: bad\n       fix: that\n"
        );
    }
}
