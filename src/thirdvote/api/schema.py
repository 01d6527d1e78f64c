"""Generate the OpenAPI document from the operations and the models' types and docstrings."""

from __future__ import annotations

import types
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import MISSING, is_dataclass
from enum import Enum
from typing import Any, Union, get_args, get_origin

from thirdvote import __version__
from thirdvote.api import shapes
from thirdvote.api.codec import fields_of, to_json
from thirdvote.api.operations import PREFIX, TEXT_LENGTH_MAX, AnyOperation, Format, Parameter, Place

PROBLEM_TYPE = "application/problem+json"
STREAM_TYPE = "text/event-stream"

# The JSON Schema type of each scalar.
SIMPLE: dict[Any, str] = {str: "string", int: "integer", float: "number", bool: "boolean"}

# The errors that any operation can return.
ALWAYS = {
    400: "a parameter is unknown, or has an invalid value",
    401: "the token is missing or wrong",
}

BEARER = "bearer"

ABOUT = (
    "What the arbitrator knows, for programs. Times are ISO 8601; "
    "names that end in `_s` are seconds, in `_ms` milliseconds. "
    "Later versions may have more members than are described here: "
    "ignore those that you do not know."
)


def document(operations: Iterable[AnyOperation]) -> dict[str, Any]:
    """Return the OpenAPI 3.1 document that describes these operations."""
    all_operations = tuple(operations)
    paths: dict[str, dict[str, Any]] = {}
    for operation in all_operations:
        methods = paths.setdefault(operation.path, {})
        methods[operation.method.lower()] = _operation_object(operation)
    return {
        "openapi": "3.1.0",
        "info": {"title": "thirdvote", "version": __version__, "description": ABOUT},
        "servers": [{"url": PREFIX}],
        "paths": paths,
        "components": {
            "schemas": dict(sorted(_component_schemas(all_operations))),
            "securitySchemes": {BEARER: {"type": "http", "scheme": BEARER}},
        },
        "security": [{BEARER: []}],
    }


def schema_of(kind: Any) -> dict[str, Any]:
    """Return the JSON Schema of a type. Models and enums become references to components."""
    if is_dataclass(kind) or (isinstance(kind, type) and issubclass(kind, Enum)):
        return {"$ref": f"#/components/schemas/{getattr(kind, '__name__', '')}"}
    origin = get_origin(kind)
    arguments = get_args(kind)
    if origin is types.UnionType or origin is Union:
        return {"anyOf": [schema_of(argument) for argument in arguments]}
    if origin is tuple:
        return {"type": "array", "items": schema_of(arguments[0])}
    if kind is type(None):
        return {"type": "null"}
    return {"type": SIMPLE[kind]}


def _operation_object(operation: AnyOperation) -> dict[str, Any]:
    result: dict[str, Any] = {"operationId": operation.name, "description": operation.about}
    if operation.parameters:
        result["parameters"] = [_parameter_object(parameter) for parameter in operation.parameters]
    if operation.body is not None:
        result["requestBody"] = {
            "required": True,
            "content": {"application/json": {"schema": schema_of(operation.body)}},
        }

    responses = {"200": {"description": "success", "content": _success_content(operation)}}
    error_content = {PROBLEM_TYPE: {"schema": schema_of(shapes.Problem)}}
    errors = {**ALWAYS, **operation.problems}
    for status, description in sorted(errors.items()):
        responses[str(status)] = {"description": description, "content": error_content}
    result["responses"] = responses
    return result


def _success_content(operation: AnyOperation) -> dict[str, Any]:
    if operation.events:
        events = [_event_schema(name, data_type) for name, data_type in operation.events.items()]
        return {STREAM_TYPE: {"schema": {"oneOf": events}}}
    schema = {"type": "object"} if operation.answer is None else schema_of(operation.answer)
    return {"application/json": {"schema": schema}}


def _event_schema(name: str, data_type: Any) -> dict[str, Any]:
    """Describe a server-sent event as an object whose `data` field contains JSON."""
    data_schema = {
        "type": "string",
        "contentMediaType": "application/json",
        "contentSchema": schema_of(data_type),
    }
    properties = {"event": {"const": name}, "data": data_schema, "id": {"type": "string"}}
    return {"type": "object", "properties": properties, "required": ["event", "data"]}


def _parameter_object(parameter: Parameter) -> dict[str, Any]:
    schema = _value_schema(parameter)
    if parameter.many:
        schema = {"type": "array", "items": schema}
    if parameter.default is not None:
        schema = {**schema, "default": to_json(parameter.default)}
    return {
        "name": parameter.name,
        "in": parameter.place.value,
        "required": parameter.place is Place.PATH,
        "description": parameter.about,
        "schema": schema,
    }


def _value_schema(parameter: Parameter) -> dict[str, Any]:
    if parameter.place is Place.HEADER:
        return {"type": "string"}
    if parameter.kind is int:
        return {"type": "integer", "minimum": parameter.least, "maximum": parameter.most}
    if parameter.kind is not str:
        return schema_of(parameter.kind)
    match parameter.format:
        case Format.TIME:
            return {"type": "string", "format": parameter.format.value}
        case Format.WORD:
            return {
                "type": "string",
                "pattern": f"^{parameter.format.value}$",
                "maxLength": TEXT_LENGTH_MAX,
            }
        case Format.ANY:
            return {"type": "string", "minLength": 1, "maxLength": TEXT_LENGTH_MAX}


def _component_schemas(operations: Sequence[AnyOperation]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and schema of each model and enum that is reachable from the operations."""
    request_models = {operation.body for operation in operations}
    pending: list[Any] = [shapes.Problem]
    for operation in operations:
        pending += [operation.answer, operation.body, *operation.events.values()]
        pending += [parameter.kind for parameter in operation.parameters]

    visited = set()
    while pending:
        annotation = pending.pop()
        # Descend into unions and tuples.
        pending += get_args(annotation)
        if annotation in visited or not isinstance(annotation, type):
            continue
        visited.add(annotation)
        if is_dataclass(annotation):
            pending += [field_type for _, field_type in fields_of(annotation)]
            schema = _model_schema(annotation, is_request=annotation in request_models)
        elif issubclass(annotation, Enum):
            schema = {"type": "string", "enum": [member.value for member in annotation]}
        else:
            continue
        yield annotation.__name__, _with_description(annotation, schema)


def _model_schema(model: Any, *, is_request: bool) -> dict[str, Any]:
    properties = {}
    required = []
    for field, field_type in fields_of(model):
        properties[field.name] = schema_of(field_type)
        # A request may omit a field that has a default. A response always has all fields.
        if is_request and field.default is not MISSING:
            properties[field.name]["default"] = field.default
        else:
            required.append(field.name)
    return {"type": "object", "properties": properties, "required": required}


def _with_description(model: Any, schema: dict[str, Any]) -> dict[str, Any]:
    docstring = model.__doc__ or ""
    # A dataclass without a docstring gets its signature as one.
    if docstring.startswith(f"{model.__name__}("):
        return schema
    return {"description": " ".join(docstring.split()), **schema}
