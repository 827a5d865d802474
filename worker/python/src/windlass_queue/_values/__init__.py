"""Converts arguments, results and saved values to and from JSON."""


# The names that other folders use.
# mypy: implicit-reexport

from .codec import Codec, Encoded
from .comparison import is_built_in
from .iterables import Unreadable, is_validating, try_read_iterators
from .signals import GENERATED_KEY_PREFIX, Signal, encode_for_series, encode_signal, signal_name
from .signatures import Arguments, ManySignature, MessageSignature, Placeholder, Signature, hook_signature, signature_of
from .stored import (
    TIMED_OUT,
    TimedOut,
    check_function,
    check_name,
    check_series_name,
    codec_for,
    codec_of,
    decode,
    encode,
    fitting_name,
    refuse_async,
    result_codec,
    return_type,
    unwrap,
)
