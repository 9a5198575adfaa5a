//! The option with which an operator goes on although a replica dissents.

use bts_client::admin::Operator;

use crate::exit::Failure;
use crate::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct Overrule {
    /// Go on although this replica claims that the others have lost data. It keeps its own
    #[arg(long, value_name = "NAME")]
    overrule: Vec<String>,
}

impl Overrule {
    /// Prints the overruled claims. Fails if there are others.
    pub(crate) fn apply(&self, operator: &mut Operator, output: &Output) -> Result<(), Failure> {
        for name in &self.overrule {
            operator.overrule(name)?;
        }
        operator.check_dissents()?;
        for (name, claim) in operator.dissents() {
            output.message(&format!("overruled {name}: {claim}"));
        }
        Ok(())
    }
}
