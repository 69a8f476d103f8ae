//! The node and the tokens of a long-running command. Tokens from files are read again when the node refuses them.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

use wrs_core::config::Config;

use crate::arguments::Arguments;
use crate::channel::Channel;
use crate::failure::Failure;
use crate::file;
use crate::node::Node;
use crate::stderr::remark;
use crate::stdio::Input;

/// A channel and its node, each with its token.
pub(crate) type Target = Rc<(Node, Channel)>;

/// The current [`Target`] of a command.
pub(crate) struct Credentials<'a> {
    current: RefCell<Target>,
    /// The arguments before the channel was taken from them, if they can be read again.
    source: Option<Arguments>,
    config: &'a Config,
}

impl<'a> Credentials<'a> {
    /// Takes the channel from the arguments.
    pub(crate) async fn take(arguments: &mut Arguments, config: &'a Config) -> Result<Credentials<'a>, Failure> {
        let source = Some(arguments.clone()).filter(can_be_reread);
        let current = RefCell::new(Rc::new(Channel::take(arguments, &mut Input::new(), config).await?));
        Ok(Credentials { current, source, config })
    }

    pub(crate) fn current(&self) -> Target {
        self.current.borrow().clone()
    }

    /// Reads the token files again. Returns whether the current tokens differ from the `refused` ones.
    pub(crate) async fn renew(&self, refused: &Target) -> bool {
        if let Some(mut arguments) = self.source.clone()
            && let Ok(renewed) = Channel::take(&mut arguments, &mut Input::new(), self.config).await.map(Rc::new)
            // The leases that the command holds belong to the first channel.
            && renewed.1.id == refused.1.id
            && !has_same_tokens(&renewed, &self.current())
        {
            remark("using the new token from its file");
            self.current.replace(renewed);
        }
        !has_same_tokens(refused, &self.current())
    }
}

fn has_same_tokens(a: &Target, b: &Target) -> bool {
    a.0.auth() == b.0.auth() && a.1.token == b.1.token
}

/// Standard input and other pipes can be read only once.
fn can_be_reread(arguments: &Arguments) -> bool {
    let given = arguments.rest().iter().map(String::as_str).chain(arguments.text("--auth"));
    let mut paths = given.filter_map(file::path_in).peekable();
    arguments.peek() != Some("-") && paths.peek().is_some() && paths.all(|path| Path::new(path).is_file())
}
