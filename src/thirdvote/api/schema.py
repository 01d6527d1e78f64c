"""Generate the OpenAPI document from the operations and the models' types and docstrings."""

from __future__ import annotations

import types
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import MISSING, is_dataclass
from enum import Enum
from typing import Any, Union, get_args, get_origin

from thirdvote import __version__
from thirdvote.api import shapes
from thirdvote.api.codec import get_typed_fields
from thirdvote.api.operations import (
    MAX_TEXT_LENGTH,
    PREFIX,
    AnyOperation,
    Format,
    Location,
    Parameter,
)
from thirdvote.core.portable.json_encoding import to_json

PROBLEM_MEDIA_TYPE = "application/problem+json"
STREAM_MEDIA_TYPE = "text/event-stream"

_JSON_TYPES_BY_SCALAR: dict[Any, str] = {
    str: "string",
    int: "integer",
    float: "number",
    bool: "boolean",
}

# The errors that any operation can return.
_COMMON_ERRORS = {
    400: "a parameter is unknown, or has an invalid value",
    401: "the token is missing or wrong",
}

_SECURITY_SCHEME = "bearer"

_DESCRIPTION_TEXT = (
    "What the arbitrator knows, for programs. Times are ISO 8601; "
    "names that end in `_s` are seconds, in `_ms` milliseconds. "
    "Later versions may have more members than are described here: "
    "ignore those that you do not know."
)


def build_openapi_document(operations: Iterable[AnyOperation]) -> dict[str, Any]:
    """Return the OpenAPI 3.1 document that describes these operations."""
    all_operations = tuple(operations)
    paths: dict[str, dict[str, Any]] = {}
    for operation in all_operations:
        methods = paths.setdefault(operation.path, {})
        methods[operation.method.lower()] = _describe_operation(operation)
    return {
        "openapi": "3.1.0",
        "info": {"title": "thirdvote", "version": __version__, "description": _DESCRIPTION_TEXT},
        "servers": [{"url": PREFIX}],
        "paths": paths,
        "components": {
            "schemas": dict(sorted(_iter_component_schemas(all_operations))),
            "securitySchemes": {_SECURITY_SCHEME: {"type": "http", "scheme": _SECURITY_SCHEME}},
        },
        "security": [{_SECURITY_SCHEME: []}],
    }


def _describe_type(annotation: Any) -> dict[str, Any]:
    """Return the JSON Schema of a type. Models and enums become references to components."""
    if is_dataclass(annotation) or (isinstance(annotation, type) and issubclass(annotation, Enum)):
        return {"$ref": f"#/components/schemas/{getattr(annotation, '__name__', '')}"}
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is types.UnionType or origin is Union:
        return {"anyOf": [_describe_type(argument) for argument in arguments]}
    if origin is tuple:
        return {"type": "array", "items": _describe_type(arguments[0])}
    if annotation is type(None):
        return {"type": "null"}
    return {"type": _JSON_TYPES_BY_SCALAR[annotation]}


def _describe_operation(operation: AnyOperation) -> dict[str, Any]:
    result: dict[str, Any] = {"operationId": operation.name, "description": operation.description}
    if operation.parameters:
        result["parameters"] = [
            _describe_parameter(parameter) for parameter in operation.parameters
        ]
    if operation.body is not None:
        result["requestBody"] = {
            "required": True,
            "content": {"application/json": {"schema": _describe_type(operation.body)}},
        }

    responses = {"200": {"description": "success", "content": _describe_success(operation)}}
    error_content = {PROBLEM_MEDIA_TYPE: {"schema": _describe_type(shapes.Problem)}}
    errors = {**_COMMON_ERRORS, **operation.errors}
    for status, description in sorted(errors.items()):
        responses[str(status)] = {"description": description, "content": error_content}
    result["responses"] = responses
    return result


def _describe_success(operation: AnyOperation) -> dict[str, Any]:
    if operation.events:
        events = [_describe_event(name, data_type) for name, data_type in operation.events.items()]
        return {STREAM_MEDIA_TYPE: {"schema": {"oneOf": events}}}
    schema = (
        {"type": "object"} if operation.response is None else _describe_type(operation.response)
    )
    return {"application/json": {"schema": schema}}


def _describe_event(name: str, data_type: Any) -> dict[str, Any]:
    """Describe a server-sent event as an object whose `data` field contains JSON."""
    data_schema = {
        "type": "string",
        "contentMediaType": "application/json",
        "contentSchema": _describe_type(data_type),
    }
    properties = {"event": {"const": name}, "data": data_schema, "id": {"type": "string"}}
    return {"type": "object", "properties": properties, "required": ["event", "data"]}


def _describe_parameter(parameter: Parameter) -> dict[str, Any]:
    schema = _describe_value(parameter)
    if parameter.is_repeatable:
        schema = {"type": "array", "items": schema}
    if parameter.default is not None:
        schema = {**schema, "default": to_json(parameter.default)}
    return {
        "name": parameter.name,
        "in": parameter.location.value,
        "required": parameter.location is Location.PATH,
        "description": parameter.description,
        "schema": schema,
    }


def _describe_value(parameter: Parameter) -> dict[str, Any]:
    if parameter.location is Location.HEADER:
        return {"type": "string"}
    if parameter.value_type is int:
        return {"type": "integer", "minimum": parameter.minimum, "maximum": parameter.maximum}
    if parameter.value_type is not str:
        return _describe_type(parameter.value_type)
    match parameter.format:
        case Format.TIME:
            return {"type": "string", "format": parameter.format.value}
        case Format.WORD:
            return {
                "type": "string",
                "pattern": f"^{parameter.format.value}$",
                "maxLength": MAX_TEXT_LENGTH,
            }
        case Format.ANY:
            return {"type": "string", "minLength": 1, "maxLength": MAX_TEXT_LENGTH}


def _iter_component_schemas(
    operations: Sequence[AnyOperation],
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and schema of each model and enum that is reachable from the operations."""
    request_models = {operation.body for operation in operations}
    pending: list[Any] = [shapes.Problem]
    for operation in operations:
        pending += [operation.response, operation.body, *operation.events.values()]
        pending += [parameter.value_type for parameter in operation.parameters]

    visited = set()
    while pending:
        annotation = pending.pop()
        # Descend into unions and tuples.
        pending += get_args(annotation)
        if annotation in visited or not isinstance(annotation, type):
            continue
        visited.add(annotation)
        if is_dataclass(annotation):
            pending += [field_type for _, field_type in get_typed_fields(annotation)]
            schema = _describe_model(annotation, is_request=annotation in request_models)
        elif issubclass(annotation, Enum):
            schema = {"type": "string", "enum": [member.value for member in annotation]}
        else:
            continue
        yield annotation.__name__, _add_description(annotation, schema)


def _describe_model(model: Any, *, is_request: bool) -> dict[str, Any]:
    properties = {}
    required = []
    for field, field_type in get_typed_fields(model):
        properties[field.name] = _describe_type(field_type)
        # A request may omit a field that has a default. A response always has all fields.
        if is_request and field.default is not MISSING:
            properties[field.name]["default"] = field.default
        else:
            required.append(field.name)
    return {"type": "object", "properties": properties, "required": required}


def _add_description(model: Any, schema: dict[str, Any]) -> dict[str, Any]:
    docstring = model.__doc__ or ""
    # A dataclass without a docstring gets its signature as one.
    if docstring.startswith(f"{model.__name__}("):
        return schema
    return {"description": " ".join(docstring.split()), **schema}
