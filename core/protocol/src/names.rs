//! A macro for enums whose variants have the same name in JSON, commands, pages and logs.

/// Defines an enum with a text name for each variant. A variant is serialised as its name.
macro_rules! named_enum {
    (
        $(#[$attribute:meta])*
        $vis:vis enum $type:ident {
            $($(#[$about:meta])* $variant:ident = $name:literal,)+
        }
    ) => {
        $(#[$attribute])*
        #[derive(serde::Serialize)]
        $vis enum $type {
            $($(#[$about])* #[serde(rename = $name)] $variant,)+
        }

        impl $type {
            /// All variants, in declaration order.
            $vis const ALL: [$type; [$($name),+].len()] = [$($type::$variant),+];

            /// Returns the variant's name, as used in protocols, the command line and the dashboard.
            $vis fn name(self) -> &'static str {
                match self {
                    $($type::$variant => $name,)+
                }
            }

            /// Returns the variant with this name, if there is one.
            $vis fn named(name: &str) -> Option<$type> {
                $type::ALL.into_iter().find(|one| one.name() == name)
            }
        }
    };
}

pub(crate) use named_enum;
