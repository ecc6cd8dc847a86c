"""Validates JSON against the types of the Engine API's OpenAPI document, and of the Go client where that is stricter."""

import gzip
import ipaddress
import re
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any

import yaml

Schema = dict[str, Any]

TYPES: dict[str, tuple[type, ...]] = {
    "object": (dict,),
    "array": (list,),
    "string": (str,),
    "integer": (int,),
    "number": (int, float),
    "boolean": (bool,),
}
INTEGER_RANGES = {"uint16": (0, 2**16), "uint32": (0, 2**32), "uint64": (0, 2**64), "int32": (-(2**31), 2**31)}


def prefix(text: str) -> None:
    if "/" not in text:
        raise ValueError("no prefix length")
    ipaddress.ip_interface(text)


def mac_address(text: str) -> None:
    if not re.fullmatch(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}", text):
        raise ValueError("not a MAC address")


def timestamp(text: str) -> None:
    if datetime.fromisoformat(text).tzinfo is None:
        raise ValueError("no time zone")


# The document calls most of these plain strings. The client of docker 29 parses them unless they are empty, and fails the whole
# response if one is malformed. The first pattern that matches the end of a value's path applies.
PARSED: list[tuple[str, Callable[[str], object]]] = [
    (r"Containers\.[^.]+\.IPv[46]Address|VirtualIPs\[\]\.Addr|Addresses\[\]", prefix),
    (r"Subnet|IPRange|Range|DefaultAddrPool\[\]|InsecureRegistryCIDRs\[\]|Base", prefix),
    (r"IP|HostIp|Host IP|VIP|EndpointIP|(IPv6)?Gateway|IPAddress|(Global)?IPv[46]Address", ipaddress.ip_address),
    (r"Dns\[\]|Nameservers\[\]|LinkLocalIPs\[\]|NodeAddr|Status\.Addr", ipaddress.ip_address),
    (r"MacAddress", mac_address),
    (r"CreatedAt|UpdatedAt|StartedAt|FinishedAt|CompletedAt|Timestamp|SystemTime|Created", timestamp),
]


def malformed_strings(value: object, path: str) -> Iterator[str]:
    """Checks the strings that clients parse, whether or not the document lists their fields."""
    if isinstance(value, dict):
        for key, member in value.items():
            yield from malformed_strings(member, f"{path}.{key}")
    elif isinstance(value, list):
        for element in value:
            yield from malformed_strings(element, f"{path}[]")
    elif isinstance(value, str) and value:
        parse = next((parse for pattern, parse in PARSED if re.search(rf"\.({pattern})$", path)), str)
        try:
            parse(value)
        except ValueError as error:
            yield f"{path}: {value!r}: {error}"


class Document:
    def __init__(self, path: str) -> None:
        with gzip.open(path) as file:
            self.root = yaml.load(file, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
        self.version: str = self.root["info"]["version"]

    def violations(self, route: str, response: object) -> list[str]:
        """Everything that is wrong with a successful response to `GET route`."""
        schema = self.root["paths"][route]["get"]["responses"][200]["schema"]
        return [*self.mismatches(schema, response, route), *malformed_strings(response, route)]

    def mismatches(self, schema: Schema, value: object, path: str) -> Iterator[str]:
        # Go writes null for every empty list, map and pointer, whatever the document says.
        if value is None:
            return
        if "$ref" in schema:
            schema = self.root["definitions"][schema["$ref"].rsplit("/", 1)[1]]
        for part in schema.get("allOf", []):
            yield from self.mismatches(part, value, path)
        if "type" in schema and type(value) not in TYPES[schema["type"]]:
            yield f"{path}: {value!r} is not of type {schema['type']}"
        elif "enum" in schema and value != "" and value not in schema["enum"]:
            yield f"{path}: {value!r} is not one of {schema['enum']}"
        elif isinstance(value, int):
            low, high = INTEGER_RANGES.get(schema.get("format", ""), (-(2**63), 2**63))
            if not low <= value < high:
                yield f"{path}: {value} is out of range"
        elif isinstance(value, list):
            for element in value:
                yield from self.mismatches(schema.get("items", {}), element, f"{path}[]")
        elif isinstance(value, dict):
            yield from (f"{path}: {key} is missing" for key in schema.get("required", []) if key not in value)
            others = schema.get("additionalProperties")
            for key, member in value.items():
                of_member = schema.get("properties", {}).get(key, others)
                if isinstance(of_member, dict):
                    yield from self.mismatches(of_member, member, f"{path}.{key}")
