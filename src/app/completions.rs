//! `flotilla completions …`: shell completion for commands and options.

use std::io::{self, Write};

use clap::{Args, CommandFactory as _};
use clap_complete::{Shell, generate};

use crate::Cli;

/// The arguments of `flotilla completions`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Completions {
    /// Shell to generate completions for
    shell: Shell,
}

const EXAMPLES: &str = "\
Examples:
  For bash, for all users:
    flotilla completions bash > /etc/bash_completion.d/flotilla

  For zsh, in a directory on $fpath:
    flotilla completions zsh > /usr/local/share/zsh/site-functions/_flotilla

  For fish:
    flotilla completions fish > ~/.config/fish/completions/flotilla.fish";

impl Completions {
    /// Prints the completion script to `out`.
    pub(crate) fn run(self, out: &mut impl Write) -> io::Result<()> {
        // The generator panics if it cannot write, so it writes to memory first.
        let mut script = Vec::new();
        generate(self.shell, &mut Cli::command(), "flotilla", &mut script);
        match out.write_all(&script) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            done => done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completions_include_options() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let mut script = Vec::new();
            let result = Completions { shell }.run(&mut script);
            result.expect("writing to memory succeeds");
            let script = String::from_utf8(script).expect("text");
            assert!(script.contains("availability"), "{shell}");
        }
    }
}
