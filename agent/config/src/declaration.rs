//! The properties of a configuration key, and the macro with which [`keys`](super::keys) declares keys.

use super::shape::Shape;
use std::any::Any;

/// How a changed value takes effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reload {
    /// A reload applies it to the agent.
    Agent,
    /// A reload passes it to PostgreSQL.
    Postgres,
    /// The agent must be restarted.
    #[default]
    Restart,
}

/// How a key is treated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    /// A mapping with known keys.
    #[default]
    Section,
    /// A setting of this type.
    Used(Shape),
    /// A Patroni key that is accepted but has no effect.
    Ignored,
}

/// A key of the file.
#[derive(Clone, Debug, Default)]
pub struct Key {
    /// The path of the enclosing section; empty at the top level.
    pub section: String,
    /// The name within the section. `*` matches any name.
    pub name: &'static str,
    /// The default as YAML, unless there is none or it depends on other keys.
    pub default: Option<String>,
    /// How a change takes effect.
    pub reload: Reload,
    /// Patroni's former name for the [variable](Key::variable).
    pub former_variable: Option<&'static str>,
    /// Why a member must not join a cluster while this key is set.
    pub unsupported: Option<String>,
    pub(super) kind: Kind,
    has_variable: bool,
    entries: Vec<(Kind, &'static str)>,
}

pub(super) fn path_of(section: &str, name: &str) -> String {
    if section.is_empty() { name.to_owned() } else { format!("{section}.{name}") }
}

impl Key {
    /// The section and the name, such as `restapi.listen`.
    pub fn path(&self) -> String {
        path_of(&self.section, self.name)
    }

    /// Whether this key is neither a section nor ignored.
    pub fn is_setting(&self) -> bool {
        matches!(self.kind, Kind::Used(_))
    }

    /// The environment variable that overrides this key, without `PATRONI_` or `PRIMACY_`.
    pub fn variable(&self) -> Option<String> {
        let path = self.has_variable.then(|| self.path())?;
        let path = path.replace("postgresql.authentication.", "").replace("authentication.", "");
        Some(path.replace('.', "_").to_ascii_uppercase())
    }

    /// An unnamed key of this section, which inherits its reload class.
    pub(super) fn child(&self, kind: Kind) -> Key {
        Key { section: self.path(), reload: self.reload, kind, ..Key::default() }
    }

    /// Adds this key under `name` to `table`, followed by the keys below it.
    pub(super) fn declare<T: Field>(&self, name: &'static str, default: &[String], table: &mut Vec<Key>) {
        let key =
            Key { name: name.trim_start_matches("r#"), default: default.first().cloned(), ..self.clone() };
        table.push(key.clone());
        table.extend(T::keys(&key));
        table.extend(key.entries.iter().map(|&(kind, name)| Key { name, ..key.child(kind) }));
    }

    pub(super) fn env(self) -> Key {
        Key { has_variable: true, ..self }
    }

    pub(super) fn expects(self, shape: Shape) -> Key {
        Key { kind: Kind::Used(shape), ..self }
    }

    pub(super) fn formerly(self, variable: &'static str) -> Key {
        Key { former_variable: Some(variable), ..self }
    }

    pub(super) fn reload(self, reload: Reload) -> Key {
        Key { reload, ..self }
    }

    pub(super) fn unsupported(self, reason: &str) -> Key {
        Key { unsupported: Some(reason.to_owned()), ..self }
    }

    pub(super) fn other_store(self, name: &str) -> Key {
        self.unsupported(&format!(
            "{name} is not supported as a store; remove this and configure etcd3, consul, zookeeper or kubernetes"
        ))
    }

    /// Declares entries of a mapping.
    pub(super) fn with(mut self, kind: Kind, names: &[&'static str]) -> Key {
        self.entries.extend(names.iter().map(|name| (kind, *name)));
        Key { kind: Kind::Section, ..self }
    }
}

/// The Rust type of a key.
pub(super) trait Field: Any {
    fn kind() -> Kind
    where
        Self: Sized,
    {
        Kind::Section
    }

    /// The keys below `section`, which has this type.
    fn keys(_section: &Key) -> Vec<Key>
    where
        Self: Sized,
    {
        Vec::new()
    }

    fn field(&mut self, _name: &str) -> Option<&mut dyn Field> {
        None
    }
}

/// Defines a struct for each section, and its part of the table. [`keys`](super::keys) describes the syntax.
macro_rules! sections {
    ($(
        $(#[$doc:meta])* struct $section:ident {$(
            $vis:vis $type:ident $(.$property:ident $arguments:tt)*:
                $($key:ident $(= $default:expr)?),+;
        )*}
    )*) => {$(
        $(#[$doc])*
        #[derive(Default)]
        pub struct $section {
            $($($vis $key: $type,)+)*
        }

        // Null is read as the default value, so that a section whose keys are all commented out counts as empty.
        // `deserialize_with` would do that too, but compiles the YAML parser again for each key.
        impl<'de> Deserialize<'de> for $section {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                #[derive(Default, Deserialize)]
                #[serde(default)]
                struct $section {
                    $($($key: Option<$type>,)+)*
                }
                let given = $section::deserialize(deserializer)?;
                Ok(Self { $($($key: given.$key.unwrap_or_default(),)+)* })
            }
        }

        impl $section {
            $($($(sections!(@getter $type $key $default);)?)+)*
        }

        impl Field for $section {
            fn keys(section: &Key) -> Vec<Key> {
                let mut table = Vec::new();
                $(
                    let row = section.child($type::kind())$(.$property $arguments)*;
                    $(row.declare::<$type>(stringify!($key), &[$($default.to_string())?], &mut table);)+
                )*
                table
            }

            fn field(&mut self, name: &str) -> Option<&mut dyn Field> {
                $($(if name == stringify!($key).trim_start_matches("r#") {
                    return Some(&mut self.$key);
                })+)*
                None
            }
        }
    )*};
    (@getter Text $key:ident $default:expr) => {
        pub fn $key(&self) -> &str {
            self.$key.as_deref().unwrap_or($default)
        }
    };
    (@getter $type:ident $key:ident $default:expr) => {
        pub fn $key(&self) -> <$type as IntoIterator>::Item {
            self.$key.unwrap_or($default)
        }
    };
}
pub(super) use sections;
