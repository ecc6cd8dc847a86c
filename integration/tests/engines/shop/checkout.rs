//! A developer's copy of `examples/shop`, and the edits that make a new release of it.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use tempfile::TempDir;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/shop");

const MIGRATION: &str = r#"from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("shop", "PREVIOUS")]
    operations = [migrations.AddField("order", "COLUMN", models.TextField(null=True))]
"#;

pub(super) struct Checkout {
    dir: TempDir,
    release: u32,
    last_migration: String,
}

impl Checkout {
    /// Copies the example, and fills in `.env` as its README says.
    pub(super) fn new() -> Result<Self> {
        let checkout = Self {
            dir: tempfile::tempdir()?,
            release: 1,
            last_migration: "0001_initial".to_owned(),
        };
        let mut copy = Command::new("cp");
        copy.arg("-rT").arg(EXAMPLE).arg(checkout.dir());
        ensure!(copy.status()?.success(), "cannot copy {EXAMPLE}");
        let template = fs::read_to_string(checkout.dir().join(".env.example"))?;
        checkout.write(".env", &template)?;
        checkout.replace(".env", "=\n", "=secret-of-the-shop\n")?;
        Ok(checkout)
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the release that `compose up --build` deploys.
    pub(super) const fn release(&self) -> u32 {
        self.release
    }

    /// Writes a file, such as `compose.override.yaml`.
    pub(super) fn write(&self, file: &str, text: &str) -> Result<()> {
        Ok(fs::write(self.dir().join(file), text)?)
    }

    /// Replaces a text that a file must have.
    pub(super) fn replace(&self, file: &str, old: &str, new: &str) -> Result<()> {
        let text = fs::read_to_string(self.dir().join(file))?;
        ensure!(text.contains(old), "{file} lacks {old:?}");
        self.write(file, &text.replace(old, new))
    }

    /// Writes the next release. It adds a column, so it takes no order until its migration has run.
    pub(super) fn write_next_release(&mut self) -> Result<()> {
        const MODEL: &str = "    customer = ";
        let release = self.release + 1;
        let column = format!("note_{release}");
        let name = format!("{release:04}_{column}");
        self.replace(
            "shop/__init__.py",
            &format!("RELEASE = {}", self.release),
            &format!("RELEASE = {release}"),
        )?;
        let field = format!("    {column} = models.TextField(null=True)\n{MODEL}");
        self.replace("shop/models.py", MODEL, &field)?;
        let migration = MIGRATION
            .replace("PREVIOUS", &self.last_migration)
            .replace("COLUMN", &column);
        self.write(&format!("shop/migrations/{name}.py"), &migration)?;
        self.release = release;
        self.last_migration = name;
        Ok(())
    }
}
