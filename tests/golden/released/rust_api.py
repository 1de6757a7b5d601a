"""Finds the items that a program can name in a release, and writes their types as Rust source."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from rustdoc import Json

CLIENT = "pubsub_client"
CORE = "pubsub_core"
WIRE_MODULES = ("ids", "wire")

# Types of the core that occur in signatures, but that no user of the client needs. Programs leave them to inference.
ENGINE_TYPES = {
    "Description",
    "FetchFrom",
    "Fetched",
    "GossipMessage",
    "Image",
    "ImageHash",
    "JobReport",
    "Op",
    "Summary",
    "TopicEntry",
    "TransactionalId",
    "WorkingOn",
}

# The types of `pubsub-api` that the core re-exports from a module with another name.
CORE_MODULES = {
    "Acks": "partition",
    "Advice": "control::leave",
    "Condition": "group::work",
    "LeaveRequest": "control::leave",
    "Marks": "group::redrive",
    "TopicConfig": "control::image",
    "WaitingFor": "group::work",
}

# rustdoc reports where an item is defined, which is often a private module. These are the public paths, by crate and name.
FOREIGN_PATHS = {
    ("bytes", "Bytes"): "bytes::Bytes",
    ("bytes", "BytesMut"): "bytes::BytesMut",
    ("http", "HeaderMap"): "reqwest::header::HeaderMap",
    ("http", "HeaderValue"): "reqwest::header::HeaderValue",
    ("http", "Method"): "reqwest::Method",
    ("reqwest", "Error"): "reqwest::Error",
    ("rustls", "ClientConfig"): "rustls::ClientConfig",
    ("rustls", "ServerConfig"): "rustls::ServerConfig",
    ("serde_core", "Deserialize"): "Deserialize",
    ("serde_core", "DeserializeOwned"): "DeserializeOwned",
    ("serde_core", "Serialize"): "Serialize",
    ("serde_json", "Error"): "serde_json::Error",
    ("serde_json", "Map"): "serde_json::Map",
    ("serde_json", "RawValue"): "serde_json::value::RawValue",
    ("serde_json", "Result"): "serde_json::Result",
    ("serde_json", "Value"): "serde_json::Value",
    ("tokio", "Instant"): "tokio::time::Instant",
    ("uuid", "Uuid"): "uuid::Uuid",
}
# Names from the standard library that the prelude or the head of a generated file imports.
IN_SCOPE = {
    *("AsRef", "Box", "Clone", "Copy", "Debug", "Default", "Display", "Duration", "Eq", "Fn", "FnMut", "FnOnce"),
    *("From", "Future", "Hash", "Into", "IntoIterator", "Iterator", "Option", "Ord", "PartialEq", "PartialOrd"),
    *("Result", "Send", "Sized", "String", "Sync", "ToString", "TryFrom", "Unpin", "Vec"),
}


class Inexpressible(Exception):
    """The generator has no way to write something."""


@dataclass(frozen=True)
class Item:
    crate: str
    id: int
    json: Json = field(compare=False)

    @property
    def name(self) -> str:
        return str(self.json["name"])

    @property
    def kind(self) -> str:
        return str(next(iter(self.json["inner"])))

    @property
    def inner(self) -> Json:
        return self.json["inner"][self.kind]

    @property
    def is_non_exhaustive(self) -> bool:
        return "non_exhaustive" in self.json["attrs"]


class Api:
    """The items of one release."""

    def __init__(self, crates: dict[str, Json]) -> None:
        self.crates = crates
        self.core_ids = {
            (summary["kind"], *summary["path"]): int(id)
            for id, summary in crates[CORE]["paths"].items()
            if summary["crate_id"] == 0
        }
        # The paths of re-exported items of other libraries.
        self.foreign: list[str] = []
        self.core_paths = self.walk(CORE)
        self.paths = self.walk(CLIENT)

        self.exports_wire = any(paths == [f"{CLIENT}::wire"] for paths in self.paths.values())
        if not self.exports_wire:
            for item, paths in self.core_paths.items():
                if within := [path for path in paths if is_wire_path(path)]:
                    self.paths.setdefault(item, []).extend(within)

    def walk(self, crate: str) -> dict[Item, list[str]]:
        """Returns all public paths of each item of a crate, the shortest first."""
        found: dict[Item, list[str]] = {}
        modules = deque([(crate, self.item(crate, self.crates[crate]["root"]))])
        while modules:
            prefix, module = modules.popleft()
            for name, item in self.members(module):
                path = f"{prefix}::{name}"
                if item is None:
                    self.foreign.append(path)
                    continue
                found.setdefault(item, []).append(path)
                if item.kind == "module":
                    modules.append((path, item))
        return found

    def members(self, module: Item) -> Iterator[tuple[str, Item | None]]:
        for member in self.items(module, module.inner["items"]):
            if member.kind != "use":
                yield member.name, member
            elif member.inner["is_glob"]:
                raise Inexpressible(f"the glob import of {member.inner['source']}")
            else:
                yield member.inner["name"], self.resolve(module.crate, member.inner["id"])

    def item(self, crate: str, id: int) -> Item:
        return Item(crate, id, self.crates[crate]["index"][str(id)])

    def items(self, parent: Item, ids: list[int]) -> list[Item]:
        return [self.item(parent.crate, id) for id in ids]

    def definition(self, crate: str, id: int) -> list[str]:
        return list(self.crates[crate]["paths"][str(id)]["path"])

    def resolve(self, crate: str, id: int) -> Item | None:
        """Returns the item that an id refers to, or None if it belongs to another library."""
        summary = self.crates[crate]["paths"][str(id)]
        if summary["crate_id"] == 0:
            return self.item(crate, id)
        if summary["path"][0] == CORE:
            return self.item(CORE, self.core_ids[(summary["kind"], *summary["path"])])
        return None

    def path(self, item: Item) -> str:
        """Returns the path by which a generated file names an item."""
        if item in self.paths:
            path = self.paths[item][0]
            is_imported = path.startswith(CLIENT) or is_wire_path(path)
            return path.partition("::")[2] if is_imported else path
        if item.name in CORE_MODULES:
            return f"{CORE}::{CORE_MODULES[item.name]}::{item.name}"
        if item in self.core_paths:
            return self.core_paths[item][0]
        raise Inexpressible(f"{item.name}, which has no public path")


def is_wire_path(path: str) -> bool:
    return path.split("::")[1] in WIRE_MODULES


@dataclass(frozen=True)
class Syntax:
    """Writes types, bounds and generics. An engine type is written as `_`."""

    api: Api
    crate: str
    self_type: str = "Self"
    # The name for elided lifetimes, where elision would not work or would mean something else.
    elided: str | None = None
    # Whether every type parameter and every `impl Trait` gets the bounds for use on other threads.
    is_threadsafe: bool = False
    # Collects the types of the core that were named although the client does not re-export them.
    core_types: list[Item] = field(default_factory=list)

    def type(self, type: Json) -> str:
        ((kind, inner),) = type.items()
        if kind == "resolved_path":
            return self.path(inner)
        if kind == "primitive":
            return "!" if inner == "never" else str(inner)
        if kind == "generic":
            return self.self_type if inner == "Self" else str(inner)
        if kind == "tuple":
            return f"({', '.join(map(self.type, inner))}{',' if len(inner) == 1 else ''})"
        if kind == "slice":
            return f"[{self.type(inner)}]"
        if kind == "array":
            return f"[{self.type(inner['type'])}; {inner['len']}]"
        if kind == "borrowed_ref":
            return self.reference(inner)
        if kind == "impl_trait":
            return f"impl {self.bounds(inner)}"
        if kind == "function_pointer":
            return "fn" + self.call([type for _, type in inner["sig"]["inputs"]], inner["sig"]["output"])
        if kind == "dyn_trait":
            traits = [self.path(bound["trait"]) for bound in inner["traits"]]
            return "dyn " + " + ".join(filter(None, [*traits, inner["lifetime"]]))
        raise Inexpressible(f"a type of kind {kind}")

    def reference(self, reference: Json) -> str:
        lifetime = self.lifetime(reference["lifetime"] or "'_")
        target = self.type(reference["type"])
        if target.startswith(("dyn ", "impl ")) and " + " in target:
            target = f"({target})"
        mutable = "mut " if reference["is_mutable"] else ""
        return f"&{mutable}{target}" if lifetime == "'_" else f"&{lifetime} {mutable}{target}"

    def lifetime(self, name: str) -> str:
        return self.elided if name == "'_" and self.elided else name

    def path(self, path: Json, constraints: tuple[str, ...] = ()) -> str:
        item = self.api.resolve(self.crate, path["id"])
        if item is None:
            return foreign_path(self.api.definition(self.crate, path["id"])) + self.arguments(path["args"], constraints)

        if item.crate == CORE and item not in self.api.paths:
            if item.name in ENGINE_TYPES:
                return "_"
            if item.kind == "type_alias":
                return replace(self, crate=CORE).type(item.inner["type"])
            self.core_types.append(item)
        return self.api.path(item) + self.arguments(path["args"], constraints)

    def arguments(self, arguments: Json, constraints: tuple[str, ...]) -> str:
        if arguments and "parenthesized" in arguments:
            return self.call(arguments["parenthesized"]["inputs"], arguments["parenthesized"]["output"])

        written = []
        if arguments:
            for argument in arguments["angle_bracketed"]["args"]:
                is_lifetime = "lifetime" in argument
                written.append(self.lifetime(argument["lifetime"]) if is_lifetime else self.type(argument["type"]))
            for constraint in arguments["angle_bracketed"]["constraints"]:
                written.append(f"{constraint['name']} = {self.type(constraint['binding']['equality']['type'])}")
        return angled([*written, *constraints])

    def call(self, inputs: list[Json], output: Json) -> str:
        # A signature has its own scope for elided lifetimes.
        inner = replace(self, elided=None)
        result = f" -> {inner.type(output)}" if output else ""
        return f"({', '.join(map(inner.type, inputs))}){result}"

    def bounds(self, bounds: list[Json]) -> str:
        written = [self.bound(bound) for bound in bounds]
        if self.is_threadsafe:
            # Futures are rarely `Sync`, so the API must not begin to depend on that.
            is_future = any(bound.startswith("Future<") for bound in written)
            written.insert(0, "Send" if is_future else "Send + Sync")
        return " + ".join(written)

    def bound(self, bound: Json) -> str:
        if "outlives" in bound:
            return self.lifetime(bound["outlives"])
        if "trait_bound" not in bound or bound["trait_bound"]["generic_params"]:
            raise Inexpressible(f"the bound {bound}")
        maybe = "?" if bound["trait_bound"]["modifier"] == "maybe" else ""
        return maybe + self.path(bound["trait_bound"]["trait"])

    def generics(self, *all_generics: Json) -> list[str]:
        """Returns the declarations of generic parameters, with their `where` clauses folded in."""
        bounds: dict[str, list[Json]] = {}
        for generics in all_generics:
            for parameter in declared(generics):
                ((kind, inner),) = parameter["kind"].items()
                if kind == "const":
                    raise Inexpressible("a const parameter")
                outlives = [{"outlives": name} for name in inner.get("outlives", [])]
                bounds[parameter["name"]] = [*outlives, *inner.get("bounds", [])]
            for predicate in generics["where_predicates"]:
                subject = predicate.get("bound_predicate", {}).get("type", {})
                if "resolved_path" in subject and not subject["resolved_path"]["args"]:
                    # `#[serde(default)]` adds a bound on a concrete type, which demands nothing of a caller.
                    continue
                name = subject.get("generic")
                if name not in bounds:
                    raise Inexpressible(f"the predicate {predicate}")
                bounds[name] += predicate["bound_predicate"]["bounds"]

        declarations = []
        for name in sorted(bounds, key=lambda name: not name.startswith("'")):
            syntax = replace(self, is_threadsafe=False) if name.startswith("'") else self
            written = syntax.bounds(bounds[name])
            declarations.append(f"{name}: {written}" if written else name)
        return declarations


def foreign_path(definition: list[str]) -> str:
    crate, name = definition[0], definition[-1]
    if (crate, name) in FOREIGN_PATHS:
        return FOREIGN_PATHS[crate, name]
    if crate not in ("std", "core", "alloc"):
        raise Inexpressible(f"{'::'.join(definition)}, which FOREIGN_PATHS lacks")
    # The standard library exports its items from its top-level modules.
    return name if name in IN_SCOPE else f"std::{definition[1]}::{name}"


def declared(generics: Json) -> list[Json]:
    """Returns the generic parameters without those that stand for an `impl Trait` argument."""
    return [parameter for parameter in generics["params"] if not parameter["kind"].get("type", {}).get("is_synthetic")]


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""
