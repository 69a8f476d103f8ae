//! The released commands, which are split between [`ClientCommand`] and [`Subcommand::ALL`].

use crate::settings::{Mode, Subcommand};

/// What the command line asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Run a node. This is the default.
    Serve,
    /// Print the help and exit, unless [`Options::subcommand`](super::config::Options::subcommand) returns a command.
    Help,
    /// Print the version and exit.
    Version,
    /// Run a command with the arguments after its name.
    Client(ClientCommand, Vec<String>),
}

impl Command {
    pub(super) fn from_internal(mode: &Mode) -> Self {
        match mode {
            Mode::Serve => Command::Serve,
            Mode::Help => Command::Help,
            Mode::Version => Command::Version,
            Mode::Run(command, arguments) => ClientCommand::from_internal(*command)
                .map_or(Command::Help, |command| Command::Client(command, arguments.clone())),
        }
    }
}

/// Defines [`ClientCommand`], whose variants all exist in [`Subcommand`].
macro_rules! client_commands {
    ($($variant:ident)*) => {
        /// The commands of the first release.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[allow(missing_docs)]
        pub enum ClientCommand { $($variant,)* }

        impl ClientCommand {
            /// Each command with its name and description.
            pub const ALL: [(ClientCommand, &'static str, &'static str); 18] = [$(ClientCommand::$variant.row(),)*];

            const fn to_internal(self) -> Subcommand {
                match self { $(ClientCommand::$variant => Subcommand::$variant,)* }
            }
        }
    };
}

client_commands! {
    Create List Delete Token Connect Sub History Hook Pub Req Reply Echo Bench Health Cluster Reset Completions Man
}

#[expect(clippy::indexing_slicing, reason = "it is evaluated at compile time")]
const fn row(command: Subcommand) -> (Subcommand, &'static str, &'static str) {
    let mut index = 0;
    while Subcommand::TABLE[index].0 as usize != command as usize {
        index += 1;
    }
    Subcommand::TABLE[index]
}

impl ClientCommand {
    const fn row(self) -> (Self, &'static str, &'static str) {
        let (_, name, description) = row(self.to_internal());
        (self, name, description)
    }

    pub(super) fn from_internal(command: Subcommand) -> Option<Self> {
        Self::ALL.into_iter().map(|(released, ..)| released).find(|released| released.to_internal() == command)
    }

    /// A second name that runs the same command.
    pub const fn alias(self) -> Option<&'static str> {
        self.to_internal().alias()
    }

    /// Whether it talks to a node.
    pub const fn needs_node(self) -> bool {
        self.to_internal().uses_settings()
    }
}

impl From<ClientCommand> for Subcommand {
    fn from(command: ClientCommand) -> Self {
        command.to_internal()
    }
}

impl Subcommand {
    /// The released commands that are no [`ClientCommand`].
    #[doc(hidden)]
    #[deprecated = "use `TABLE`, which has all commands"]
    pub const ALL: &[(Subcommand, &'static str, &'static str)] = &[
        row(Subcommand::Close),
        row(Subcommand::Work),
        row(Subcommand::Dead),
        row(Subcommand::Jwt),
        row(Subcommand::Connections),
    ];
}
