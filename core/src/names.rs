//! Enums whose variants have one name everywhere: in JSON, in commands, on pages and in logs.

/// Defines such an enum, with each name beside its variant. In JSON it is that name.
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
            /// All of them, in their usual order.
            $vis const ALL: [$type; [$($name),+].len()] = [$($type::$variant),+];

            /// Its name, the same in protocols, command line and dashboard.
            #[must_use]
            $vis fn name(self) -> &'static str {
                match self {
                    $($type::$variant => $name,)+
                }
            }

            /// The one with this name.
            #[must_use]
            $vis fn named(name: &str) -> Option<$type> {
                $type::ALL.into_iter().find(|one| one.name() == name)
            }
        }
    };
}

pub(crate) use named_enum;
