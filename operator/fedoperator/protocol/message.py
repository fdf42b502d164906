"""The base of all messages, and the types of their fields.

A message is a frozen dataclass, which pydantic validates when it is read but not when it is built.
Readers ignore unknown keys, so either end may be newer, and they convert no value to another type.
"""

import dataclasses
import functools
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Self, dataclass_transform

import pydantic
import pydantic_core
from pydantic import Field, OnErrorOmit, StrictInt, StrictStr
from pydantic.alias_generators import to_camel

from fedoperator.api.base import NAME_LIMIT, NAME_PATTERN, UID_PATTERN

Name = Annotated[StrictStr, Field(pattern=NAME_PATTERN, max_length=NAME_LIMIT)]
Uid = Annotated[StrictStr, Field(pattern=UID_PATTERN)]
Word = Annotated[StrictStr, Field(pattern="^[A-Z][A-Za-z0-9]{0,79}$")]
OptionalWord = Annotated[StrictStr, Field(pattern="^([A-Z][A-Za-z0-9]{0,79})?$")]
Count = Annotated[StrictInt, Field(ge=0, lt=10**9)]


def _validate_or_default(value: object, validate: Callable[[object], object]) -> object:
    try:
        return validate(value)
    except pydantic.ValidationError:
        raise pydantic_core.PydanticUseDefault from None


LENIENT = pydantic.WrapValidator(_validate_or_default)
"""Marks a field in which an invalid value counts as a missing one."""

PatchSizes = Annotated[Mapping[str, OnErrorOmit[Annotated[StrictInt, Field(gt=0)]]], LENIENT]
"""Bytes by the folder of a model. Invalid entries are no error, because the whole model will do."""


@dataclass_transform(frozen_default=True, kw_only_default=True)
class Message:
    """A JSON object with keys in camelCase."""

    __pydantic_config__ = pydantic.ConfigDict(alias_generator=to_camel)

    def __init_subclass__(cls) -> None:
        dataclasses.dataclass(frozen=True, kw_only=True)(cls)

    @classmethod
    def from_document(cls, document: Any, **known: Any) -> Self:
        """Read untrusted JSON, except for the keys that are `known`. Raises ValueError."""
        if not isinstance(document, Mapping):
            raise ValueError("the message is not a mapping")
        return validate(cls, {**document, **known})

    def to_document(self) -> dict[str, Any]:
        return dict(_build_adapter(type(self)).dump_python(self, by_alias=True, warnings=False))

    def is_omitted(self, key: str, value: object) -> bool:
        """Whether `to_document` leaves out this key if it has this value."""
        return False

    @pydantic.model_serializer(mode="wrap")
    def _serialize(self, dump: Callable[[Self], dict[str, Any]]) -> Any:
        return {key: value for key, value in dump(self).items() if not self.is_omitted(key, value)}


def validate[T](kind: type[T], document: object, *path: str, **options: Any) -> T:
    """Read the part of a message at `path`. Raises ValueError, whose text is safe to print."""
    try:
        valid: T = _build_adapter(kind).validate_python(document, **options)
    except pydantic.ValidationError as error:
        first = error.errors()[0]
        field = ".".join(ascii(str(key)[:60])[1:-1] for key in (*path, *first["loc"]))
        text = first["msg"].removeprefix("Value error, ")
        raise ValueError((f"{field}: {text}" if field else text)[:300]) from error
    return valid


def replace_surrogates(value: object) -> object:
    """Replace halves of surrogate pairs, which JSON allows and UTF-8 cannot encode."""
    return value.encode("utf-8", "replace").decode() if isinstance(value, str) else value


_build_adapter: Callable[[type], pydantic.TypeAdapter[Any]] = functools.cache(pydantic.TypeAdapter)
