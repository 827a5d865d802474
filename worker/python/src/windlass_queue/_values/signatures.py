"""Converts arguments and results to and from plain JSON values, according to a function's annotations."""

from __future__ import annotations

import inspect
import sys
import types
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any

import pydantic
from pydantic.fields import FieldInfo
from typing_extensions import NotRequired, TypedDict

from .._core import log
from .codec import CONFIG, Codec, Encoded
from .comparison import at, class_of, shown_key
from .iterables import with_lists
from .models import validation_paths

if sys.version_info >= (3, 14):
    import annotationlib


Arguments = tuple[Sequence[Any], Mapping[str, Any]]
#: The placeholders among arguments by parameter. The key `None` stands for the whole payload.
Inputs = dict[str | None, "Placeholder"]
#: How deep an invalid argument is searched for a placeholder. It may contain itself.
_SEARCH_DEPTH_MAX = 8
#: The number of unknown keys that are logged for one function.
_WARNINGS_MAX = 20


class Placeholder:
    """An argument that stands for the result of a node of a workflow."""


def _find_placeholder(value: Any, path: tuple[object, ...]) -> str | None:
    if isinstance(value, Placeholder):
        return at(path, f"{value!r} has no result yet")
    if class_of(value) is not None:
        value = getattr(value, "__dict__", None)
    if len(path) < _SEARCH_DEPTH_MAX and isinstance(value, (dict, list, tuple, set, frozenset)):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            if (found := _find_placeholder(item, (*path, key))) is not None:
                return found
    return None


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like `inspect.signature`, but accepts annotations with names that are not defined yet."""
    if sys.version_info >= (3, 14):
        return inspect.signature(
            function, follow_wrapped=follow_wrapped, annotation_format=annotationlib.Format.FORWARDREF
        )
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def _signature_for_callers(function: Callable[..., Any]) -> inspect.Signature:
    """Returns the signature of the decorated function, unless a wrapper supplies some of its arguments."""
    signature = signature_of(function)
    for own in _wrapper_signatures(function):
        is_variadic = any(it.kind in (it.VAR_POSITIONAL, it.VAR_KEYWORD) for it in own.parameters.values())
        if not is_variadic and not signature.parameters.keys() <= own.parameters.keys():
            return own
    return signature


def _wrapper_signatures(function: Any) -> Iterator[inspect.Signature]:
    """Yields the signatures of the `functools.wraps` wrappers, the outermost first."""
    while inspect.isfunction(function) and hasattr(function, "__wrapped__") and not hasattr(function, "__signature__"):
        yield signature_of(function, follow_wrapped=False)
        function = function.__wrapped__


def _takes_only_positions(signature: inspect.Signature) -> bool:
    return [it.kind for it in signature.parameters.values()] == [inspect.Parameter.VAR_POSITIONAL]


class Signature:
    """The payload and result of a function. The payload is an object with the parameters by name.

    Annotations are evaluated at first use, so that they may name classes that are defined further down.
    """

    def __init__(
        self,
        function: Callable[..., Any],
        strict: bool = False,
        supplied: Sequence[str] = (),
        by_position: bool = False,
    ) -> None:
        self._function, self._strict = function, strict
        self._name = getattr(function, "__name__", type(function).__name__)
        self._signature = self._without(supplied, _signature_for_callers(function))
        #: Arguments are passed by name, unless a wrapper such as `def wrapper(*args)` would refuse that.
        self._passes_by_position = by_position or any(map(_takes_only_positions, _wrapper_signatures(function)))
        self.parameters = self._signature.parameters
        self._positional = [name for name, it in self.parameters.items() if it.kind is it.POSITIONAL_OR_KEYWORD]
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"{self._name} is a generator, so its body would never run; use return instead of yield")
        self._payloads_without: dict[frozenset[str], Codec] = {}
        self._logged_keys: set[str] = set()
        self._check_parameters()

    def _without(self, supplied: Sequence[str], signature: inspect.Signature) -> inspect.Signature:
        for name in supplied:
            if name not in signature.parameters and name not in signature_of(self._function).parameters:
                raise ValueError(f"supplied names {name!r}, which is not a parameter of {self._name}")
        return signature.replace(parameters=[it for name, it in signature.parameters.items() if name not in supplied])

    def _check_parameters(self) -> None:
        for parameter in self.parameters.values():
            if parameter.kind not in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
                raise TypeError(
                    f"{self._name} has the {parameter.kind.description} parameter {parameter.name!r}, but a payload "
                    "holds each argument under its name; use an ordinary parameter, which may be a list or dict"
                )

    @cached_property
    def _hints(self) -> dict[str, Any]:
        try:
            return typing.get_type_hints(self._function, include_extras=True)
        except NameError as error:
            advice = "import its types at module level, and not only under TYPE_CHECKING"
            raise TypeError(f"the annotations of {self._name} cannot be evaluated ({error}); {advice}") from None

    @cached_property
    def payload(self) -> Codec:
        return self._payload_without(frozenset())

    def _payload_without(self, omitted: frozenset[str]) -> Codec:
        fields = {}
        for name, parameter in self.parameters.items():
            if name in omitted:
                continue
            hint = with_lists(self._hints.get(name, Any))
            fields[name] = hint if parameter.default is parameter.empty else NotRequired[hint]
        annotation = TypedDict("Payload", fields)  # type: ignore[misc]
        if self._aliases - {""}:
            # The caller passes each argument under the name of its parameter.
            pydantic.with_config({**CONFIG, "populate_by_name": True})(annotation)
        return Codec(annotation, f"arguments of {self._name}", strict=self._strict)

    @cached_property
    def result(self) -> Codec:
        return self._result_codec(self._strict)

    @cached_property
    def lax_result(self) -> Codec:
        return self._result_codec(False)

    @cached_property
    def declares_result(self) -> bool:
        return self.result.annotation not in (Any, object, type(None))

    def _result_codec(self, strict: bool) -> Codec:
        subject, annotation = f"result of {self._name}", self._result_type()
        try:
            return Codec(annotation, subject, strict=strict, for_others=True)
        except TypeError:
            # A function may return an object that only direct callers use. Its jobs succeed without a result.
            return Codec(Any, subject, strict=strict)

    def _result_type(self) -> Any:
        return self._hints.get("return", Any)

    def parameter_type(self, name: str | None) -> Any:
        return self._hints.get(name or "", Any)

    @cached_property
    def _defaults(self) -> dict[str, Any]:
        """The defaults that are sent with the job, so that unique keys and workers in other languages see them."""
        defaults = {}
        for name, parameter in self.parameters.items():
            if parameter.default is not parameter.empty:
                try:
                    Codec(self._hints.get(name, Any), name, strict=self._strict).encode(parameter.default)
                except TypeError:
                    continue  # The handler supplies a default that is not valid data, such as a sentinel.
                defaults[name] = parameter.default
        return defaults

    def _bind(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        # `bind` is slow, and is needed only for mistakes and for defaults that are not sent.
        given = dict(zip(self._positional, args, strict=False), **kwargs)
        if len(given) == len(args) + len(kwargs) and len(args) <= len(self._positional):
            if not kwargs and len(given) == len(self.parameters):
                return given
            if (given := self._defaults | given).keys() == self.parameters.keys():
                return {name: given[name] for name in self.parameters}
        try:
            return {**self._defaults, **self._signature.bind(*args, **kwargs).arguments}
        except TypeError as error:
            is_wrapped = hasattr(self._function, "__wrapped__") and str(error).startswith("missing")
            advice = "; if a decorator supplies it, name it in @jobs.job(supplied=[...])"
            raise TypeError(f"invalid arguments of {self._name}: {error}{advice if is_wrapped else ''}") from None

    def _encode(self, codec: Codec, value: Any, normalized: Sequence[str] | None = None) -> Encoded:
        try:
            return codec.encode_payload(value, normalized)
        except TypeError:
            if (found := _find_placeholder(value, ())) is None:
                raise
        advice = "a node must be a whole argument of flow.add(job_type, ...); to collect many results, use a batch"
        raise TypeError(f"invalid arguments of {self._name}: {found}; {advice}")

    def encode_arguments(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], normalized: Sequence[str] | None = None
    ) -> Encoded:
        return self._encode(self.payload, self._bind(args, kwargs), normalized)

    def encode_around_placeholders(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[Encoded, Inputs]:
        """Returns the payload without the arguments that are placeholders, and those arguments."""
        given = self._bind(args, kwargs)
        omitted = [name for name, value in given.items() if isinstance(value, Placeholder)]
        inputs: Inputs = {name: given.pop(name) for name in omitted}
        return self.encode_part(given, omitted), inputs

    def encode_part(
        self, given: Mapping[str, Any], omitted: Iterable[str], normalized: Sequence[str] | None = None
    ) -> Encoded:
        """Returns a payload that lacks the `omitted` parameters."""
        if (key := frozenset(omitted)) not in self._payloads_without:
            self._payloads_without[key] = self._payload_without(key)
        return self._encode(self._payloads_without[key], given, normalized)

    def decode_arguments(self, payload: Any) -> Arguments:
        if isinstance(payload, dict) and (unknown := payload.keys() - self.parameters.keys()):
            self._report_unknown(sorted(unknown))
        # A job that was enqueued without a payload, for example on the command line, has no arguments.
        return self._passed(self.payload.decode({} if payload is None else payload))

    def _passed(self, arguments: dict[str, Any]) -> Arguments:
        if not self._passes_by_position:
            return (), arguments
        bound = self._signature.bind(**arguments)
        return bound.args, bound.kwargs

    def _report_unknown(self, keys: list[str]) -> None:
        """The usual cause is a renamed parameter, which would silently get its default."""
        for key in keys:
            if key in self._aliases:
                continue
            problem = f"the payload has the key {shown_key(key)!r}, which no parameter of {self._name} takes"
            if self._strict:
                raise TypeError(f"{problem}; keep a renamed parameter until its jobs have ended")
            if key not in self._logged_keys and len(self._logged_keys) < _WARNINGS_MAX:
                self._logged_keys.add(key)
                log.warning("%s; it is ignored, and is not logged again", problem)

    @cached_property
    def _aliases(self) -> set[object]:
        """The keys that parameters take through `Annotated[..., Field(alias=...)]`."""
        notes = [note for hint in self._hints.values() for note in getattr(hint, "__metadata__", ())]
        fields = [note for note in notes if isinstance(note, FieldInfo)]
        return {path[0] for field in fields for path in validation_paths("", field)}

    def decode_result(self, result: Any) -> Any:
        return self.result.decode(result)

    def check(self) -> None:
        """Evaluates the annotations now. Raises `TypeError` if they cannot be used."""
        _ = self.payload, self.result


class MessageSignature(Signature):
    """The signature of a function whose only parameter is the whole payload."""

    def _check_parameters(self) -> None:
        kinds = [parameter.kind for parameter in self.parameters.values()]
        if len(kinds) != 1 or kinds[0] > inspect.Parameter.POSITIONAL_OR_KEYWORD:
            raise TypeError(f"{self._name} must have exactly one positional parameter")

    def _payload_type(self) -> Any:
        return self._hints.get(next(iter(self.parameters)), Any)

    def parameter_type(self, name: str | None) -> Any:
        return self._payload_type()

    @cached_property
    def payload(self) -> Codec:
        return Codec(self._payload_type(), f"payload of {self._name}", strict=self._strict)

    def encode_arguments(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], normalized: Sequence[str] | None = None
    ) -> Encoded:
        if len(args) != 1 or kwargs:
            raise TypeError(f"a job of {self._name} takes exactly one item, as a positional argument")
        return self._encode(self.payload, args[0], normalized)

    def encode_around_placeholders(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[Encoded, Inputs]:
        if len(args) == 1 and not kwargs and isinstance(args[0], Placeholder):
            return Encoded(None), {None: args[0]}
        return self.encode_arguments(args, kwargs), {}

    def decode_arguments(self, payload: Any) -> Arguments:
        return (self.payload.decode(payload),), {}


class ManySignature(MessageSignature):
    """The signature of a function that takes a list of payloads and returns a list of outcomes."""

    def _payload_type(self) -> Any:
        annotation = super()._payload_type()
        if annotation is not Any and not _is_list(annotation):
            raise TypeError(f"the parameter of {self._name} must be a list, such as list[Item], not {annotation}")
        return _item_type(annotation)

    def _result_type(self) -> Any:
        alternatives = _alternatives(super()._result_type())
        results = [item for listed in alternatives if _is_list(listed) for item in _alternatives(_item_type(listed))]
        results = [item for item in results if not (inspect.isclass(item) and _is_exception(item))]
        if not results:
            return Any
        return typing.Union[(*results, *(item for item in alternatives if item is type(None)))]


class _HookSignature(Signature):
    """The signature of a failure hook, which takes some of the parameters of its job and ignores the others."""

    def __init__(self, function: Callable[..., Any], job: Signature) -> None:
        super().__init__(function, job._strict)
        for name in (it for it in self.parameters if it not in job.parameters):
            known = ", ".join(job.parameters) or "none"
            raise TypeError(f"the hook {self._name} has the parameter {name!r}, but {job._name} has these: {known}")
        # The payload may lack an argument for which the job has a default.
        of_job = (job.parameters[name] for name in self.parameters)
        self._job_defaults = {it.name: it.default for it in of_job if it.default is not it.empty}
        self.parameters = types.MappingProxyType(
            {name: it.replace(default=self._job_defaults.get(name, it.default)) for name, it in self.parameters.items()}
        )

    def decode_arguments(self, payload: Any) -> Arguments:
        arguments = self.payload.decode(payload if self.parameters and payload is not None else {})
        return self._passed(self._job_defaults | arguments)


def hook_signature(function: Callable[..., Any], job: Signature) -> Signature:
    if isinstance(job, MessageSignature) and signature_of(function).parameters:
        return MessageSignature(function, job._strict)
    return _HookSignature(function, job)


def _is_exception(annotation: type) -> bool:
    # Before Python 3.11, `list[int]` counts as a class, but `issubclass` refuses it.
    return typing.get_origin(annotation) is None and issubclass(annotation, BaseException)


def _is_list(annotation: Any) -> bool:
    origin = typing.get_origin(annotation) or annotation
    return origin in (list, Sequence, typing.get_origin(typing.Iterable))


def _item_type(annotation: Any) -> Any:
    return next(iter(typing.get_args(annotation)), Any)


def _alternatives(annotation: Any) -> tuple[Any, ...]:
    is_union = typing.get_origin(annotation) in (typing.Union, types.UnionType)
    return typing.get_args(annotation) if is_union else (annotation,)
