//! Generates the code for the two [tables](super): the enums, the argument types, and their encoding.

/// Expands to its first argument. The second lets an optional part of a row decide whether it appears.
macro_rules! when {
    ({ $($tokens:tt)* } $condition:tt) => { $($tokens)* };
}

/// Expands to its first argument if a row has the optional part that follows, and else to its second.
macro_rules! either {
    ({ $($present:tt)* } { $($absent:tt)* } $condition:tt) => { $($present)* };
    ({ $($present:tt)* } { $($absent:tt)* }) => { $($absent)* };
}

/// The type that a variant of `Request` holds. Types from other files can be large, so they are boxed.
macro_rules! carried {
    ($op:ident ($external:ty)) => { Box<$external> };
    ($op:ident _) => { Box<$op> };
    ($op:ident $fields:tt) => { $op };
}

/// Defines the argument type of a row, and connects it with the result type.
macro_rules! arguments {
    (@call $arguments:ty, $output:ty, $it:pat => $request:expr) => {
        impl Call for $arguments {
            type Output = $output;
        }

        impl From<$arguments> for Request {
            fn from($it: $arguments) -> Request {
                $request
            }
        }
    };
    ($(#[$meta:meta])* $op:ident -> $output:ty) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub struct $op;
        arguments!(@call $op, $output, _ => Request::$op);
    };
    ($(#[$meta:meta])* $op:ident ($external:ty) -> $output:ty $(, frame $frame:literal)?) => {
        $(#[$meta])*
        pub type $op = $external;
        arguments!($op _ -> $output);
    };
    ($(#[$meta:meta])* $op:ident _ -> $output:ty $(, frame $frame:literal)?) => {
        arguments!(@call $op, $output, it => Request::$op(Box::new(it)));
    };
    ($(#[$meta:meta])* $op:ident { $($fields:tt)* } -> $output:ty, frame $frame:literal) => {
        arguments!(@struct $(#[$meta])* #[derive(Encode, Decode)] $op { $($fields)* } -> $output);
    };
    ($(#[$meta:meta])* $op:ident { $($fields:tt)* } -> $output:ty) => {
        arguments!(
            @struct $(#[$meta])* #[derive(Serialize, Deserialize)] #[serde(deny_unknown_fields)]
            $op { $($fields)* } -> $output
        );
    };
    (@struct $(#[$meta:meta])* $op:ident { $($(#[$note:meta])* $field:ident: $type:ty),* $(,)? } -> $output:ty) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct $op {
            $($(#[$note])* pub $field: $type,)*
        }
        arguments!(@call $op, $output, it => Request::$op(it));
    };
}

macro_rules! operations {
    (
        requests {$(
            $(#[doc = $doc:literal])+
            $op:ident $(: $shape:tt)? -> $output:ty,
            $name:literal $need:ident $resend:ident $([$($flag:ident)+])?
            $target:ident $(($($($field:ident).+),+))? $(frame $frame:literal)?;
        )+}
        rights {$(
            $(#[doc = $right_doc:literal])+
            $right:ident $right_name:literal $right_need:ident $([$($right_flag:ident)+])?;
        )+}
    ) => {
        $(arguments!($(#[doc = $doc])+ $op $($shape)? -> $output $(, frame $frame)?);)+

        /// Any operation with its arguments.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Request {
            $($(#[doc = $doc])+ $op $((carried!($op $shape)))?,)+
            /// A request that this version cannot read.
            Unknown(Box<UnknownRequest>),
        }

        /// An operation that needs authorisation, on any port.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Operation {
            $($(#[doc = $doc])+ $op,)+
            $($(#[doc = $right_doc])+ $right,)+
        }

        impl Operation {
            /// All operations.
            pub const ALL: &'static [Operation] = &[$(Operation::$op,)+ $(Operation::$right,)+];

            /// Returns the name of the operation in errors, in the audit log and on the native port.
            pub fn name(self) -> &'static str {
                match self {
                    $(Operation::$op => $name,)+
                    $(Operation::$right => $right_name,)+
                }
            }

            /// Returns the right that a caller needs for the operation.
            pub const fn need(self) -> Need {
                match self {
                    $(Operation::$op => Need::$need,)+
                    $(Operation::$right => Need::$right_need,)+
                }
            }

            /// Returns whether the operation has a flag.
            pub fn has(self, flag: Flag) -> bool {
                match self {
                    $($(Operation::$op => matches!(flag, $(Flag::$flag)|+),)?)+
                    $($(Operation::$right => matches!(flag, $(Flag::$right_flag)|+),)?)+
                    _ => false,
                }
            }

            /// Parses a response that has arrived as JSON, which does not name its type.
            ///
            /// # Errors
            /// `Internal` if the response is not the result of this operation.
            pub fn parse_response(self, response: Response) -> Result<Response, ApiError> {
                match (self, &response) {
                    $((Operation::$op, Response::Json(_)) => response.output::<$output>().map(Into::into),)+
                    _ => Ok(response),
                }
            }
        }

        impl Request {
            pub(crate) fn row(&self) -> (Operation, Resend) {
                match self {
                    $(Request::$op { .. } => (Operation::$op, Resend::$resend),)+
                    Request::Unknown(_) => (Operation::UnknownCall, Resend::Once),
                }
            }

            /// Returns the object that the caller's token must cover.
            pub fn target(&self) -> Target<'_> {
                match self {
                    $(Request::$op $((when!({ _arguments } $shape)))? => {
                        Target::$target $(($(&_arguments.$($field).+),+))?
                    })+
                    Request::Unknown(_) => Target::Nothing,
                }
            }

            /// Reads the JSON arguments of the operation with this name, if there is one.
            pub fn parse(name: &str, json: &[u8]) -> Option<Result<Request, BodyError>> {
                match name {
                    $($name => either!(
                        { None }
                        { Some(body::object(json).map(either!(
                            { Request::$op } { |NoArguments {}| Request::$op } $($shape)?
                        ))) }
                        $($frame)?
                    ),)+
                    _ => None,
                }
            }

            pub(super) fn encode_row<E: Encoder>(&self, out: &mut E) -> Result<(), EncodeError> {
                match self {
                    $(Request::$op $((when!({ it } $shape)))? => {
                        let arguments = either!({ it } { &NoArguments {} } $($shape)?);
                        either!(
                            { ($($frame as u32,)? arguments).encode(out) }
                            { (NAMED_FRAME, $name, to_json(arguments)?).encode(out) }
                            $($frame)?
                        )
                    })+
                    Request::Unknown(it) => (NAMED_FRAME, &it.name, &it.json).encode(out),
                }
            }

            pub(super) fn decode_row<D: Decoder>(frame: u32, from: &mut D) -> Result<Option<Request>, DecodeError> {
                match frame {
                    $($($frame => Decode::decode(from).map(|it| Some(Request::$op(it))),)?)+
                    _ => Ok(None),
                }
            }
        }
    };
}

/// Implements [`Output`](super::Output) for the type of a variant of `Response`.
macro_rules! output {
    ($variant:ident (Box<$type:ty>) $($frame:literal)?) => {
        output!(@impl $variant $type, value => *value, $($frame)?);
    };
    ($variant:ident ($type:ty) $($frame:literal)?) => {
        output!(@impl $variant $type, value => value, $($frame)?);
    };
    (@impl $variant:ident $type:ty, $value:ident => $unboxed:expr, $($frame:literal)?) => {
        impl From<$type> for Response {
            fn from(value: $type) -> Response {
                Response::$variant(From::from(value))
            }
        }

        impl Output for $type {
            fn from_response(response: Response) -> Result<$type, ApiError> {
                match response {
                    Response::$variant($value) => Ok($unboxed),
                    other => either!({ Err(other.mismatch()) } { other.parse_json() } $($frame)?),
                }
            }
        }
    };
}

macro_rules! results {
    ($($(#[$meta:meta])* $variant:ident $type:tt $(frame $frame:literal)?;)+) => {
        /// The result of any operation. It is serialised as that result.
        #[derive(Debug, Clone, PartialEq, Serialize)]
        #[serde(untagged)]
        pub enum Response {
            $($(#[$meta])* $variant $type,)+
            /// A result as it arrives on the native port; see [`Operation::parse_response`].
            #[serde(serialize_with = "raw_json")]
            Json(String),
        }

        $(output!($variant $type $($frame)?);)+

        impl Encode for Response {
            fn encode<E: Encoder>(&self, out: &mut E) -> Result<(), EncodeError> {
                match self {
                    $($(Response::$variant(value) => ($frame as u32, value).encode(out),)?)+
                    Response::Json(json) => (JSON_FRAME, json).encode(out),
                    other => (JSON_FRAME, to_json(other)?).encode(out),
                }
            }
        }

        impl<C> Decode<C> for Response {
            fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<Response, DecodeError> {
                match u32::decode(from)? {
                    $($($frame => Decode::decode(from).map(Response::$variant),)?)+
                    JSON_FRAME => Decode::decode(from).map(Response::Json),
                    other => Err(DecodeError::OtherString(format!("there is no response {other}"))),
                }
            }
        }
    };
}
