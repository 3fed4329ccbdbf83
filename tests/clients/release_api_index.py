"""Finds the public items in rustdoc's JSON, and gives each a name that outside code can use."""

import json
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any

# Rust 1.95 writes this version.
FORMAT_VERSION = 57
TYPE_KINDS = {"struct", "enum", "trait", "type_alias"}
KEYWORDS = {"type", "match", "move", "ref", "gen"}
PRELUDE = set("Box Clone Copy Default Eq Fn FnMut FnOnce From Future Iterator Option Ord PartialEq PartialOrd".split())
PRELUDE |= set("Send Sized String Sync Unpin Vec".split())
RESERVED = PRELUDE | {"Result", "Stub", "This"}
# rustdoc names the defining module, which is often private. An item is assumed to be exported from
# its crate's root, or from a top-level module of `std`, unless its path starts with one of these.
PUBLIC_MODULES = {
    "axum_core::extract": "axum::extract",
    "axum_core::response": "axum::response",
    "bytecheck": "rkyv::bytecheck",
    "clap_builder::builder": "clap::builder",
    "clap_builder": "clap",
    "core::sync::atomic": "std::sync::atomic",
    "futures_core::future": "futures::future",
    "http": "axum::http",
    "monoio::net": "monoio::net",
    "openraft::impls": "openraft::impls",
    "openraft::raft": "openraft::raft",
    "openraft::type_config::alias": "openraft::type_config::alias",
    "openraft::vote::leader_id::leader_id_std": "openraft::impls::leader_id_std",
    "openraft::vote": "openraft::vote",
    "openraft_rt_tokio": "openraft::impls",
    "prometheus::atomic64": "prometheus::core",
    "prometheus::counter::Generic": "prometheus::core",
    "prometheus::metrics::Collector": "prometheus::core",
    "rancor": "rkyv::rancor",
    "rand::distr::weighted": "rand::distr::weighted",
    "rand::rngs": "rand::rngs",
    "rkyv::api::high": "rkyv::api::high",
    "rkyv::collections::btree::map": "rkyv::collections::btree_map",
    "rkyv::ser::allocator": "rkyv::ser::allocator",
    "rustls::crypto::signer": "rustls::sign",
    "rustls::verify::Client": "rustls::server::danger",
    "rustls::verify::Server": "rustls::client::danger",
    "rustls::webpki::verify": "rustls::crypto",
    "rustls_pki_types": "rustls::pki_types",
    "serde_core": "serde",
    "std::os::fd": "std::os::fd",
    "tokio::io": "tokio::io",
    "tokio::net": "tokio::net",
    "tokio::sync": "tokio::sync",
}


class Unnameable(Exception):
    """A type or trait is part of the interface, but has no public path."""


def kind_of(value: Json) -> tuple[str, Json]:
    """The variant and the content of an enum in serde's form."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


@dataclass
class Item:
    crate: Json
    json: Json

    def __post_init__(self) -> None:
        self.kind, self.details = kind_of(self.json["inner"])
        self.name = f"r#{self.json['name']}" if self.json["name"] in KEYWORDS else self.json["name"]
        self.is_non_exhaustive = "non_exhaustive" in self.json["attrs"]
        self.is_derived_by_rkyv = (self.json["docs"] or "").startswith(("An archived [", "The resolver for an archived ["))

    def children(self, ids: list[int | None]) -> list["Item"]:
        """The items with these ids, without the private ones."""
        return [Item(self.crate, self.crate["index"][str(it)]) for it in ids if str(it) in self.crate["index"]]


def identity(crate: Json, item_id: int) -> str | None:
    """Identifies an item across crates. Ids are valid in only one file."""
    entry = crate["paths"].get(str(item_id))
    return entry and f"{entry['kind']} {'::'.join(entry['path'])}"


class Index:
    def __init__(self, files: list[Path]) -> None:
        self.crates = {file.stem: json.loads(file.read_text()) for file in sorted(files)}
        # For each public module, the entries of a `use` list that imports all its items.
        self.imports: dict[str, set[str]] = defaultdict(set)
        # By the name that the generated code uses.
        self.items: dict[str, Item] = {}
        # Both by identity.
        self.names: dict[str | None, str] = {}
        self.definitions: dict[str | None, Item] = {}
        for name, crate in self.crates.items():
            if crate["format_version"] != FORMAT_VERSION:
                raise SystemExit(f"{name} has rustdoc format {crate['format_version']}, but this script reads {FORMAT_VERSION}")
            for it in crate["index"].values():
                if it["crate_id"] == 0 and (key := identity(crate, it["id"])):
                    self.definitions[key] = Item(crate, it)
        for name, crate in self.crates.items():
            # Internal crates count only through the re-exports of `dataplane`.
            if not name.startswith("dataplane_"):
                self.add_module(name, Item(crate, crate["index"][str(crate["root"])]))

    def add_module(self, path: str, module: Item) -> None:
        for item in module.children(module.details["items"]):
            if item.kind != "use":
                self.add(path, item.name, item)
                continue
            local = item.children([item.details["id"]])
            target = local[0] if local else self.definitions.get(identity(item.crate, item.details["id"]))
            if item.details["is_glob"]:
                assert target, f"{path} re-exports a module that is not in the input"
                self.add_module(path, target)
            elif target:
                self.add(path, item.details["name"], target)
            else:
                self.imports[path].add(f"{item.details['name']} as _")

    def add(self, path: str, name: str, item: Item) -> None:
        key = identity(item.crate, item.json["id"])
        entry = f"{name} as _"
        if item.kind == "module":
            self.add_module(f"{path}::{name}", item)
        elif key not in self.names:
            assert key, f"{path}::{name} has no defining path"
            alias = f"::{path}::{name}"
            if item.kind in TYPE_KINDS:
                is_taken = name in self.items or name in RESERVED
                alias = f"{path.replace('::', '_')}_{name}" if is_taken else name
                entry = f"{name} as {alias}" if is_taken else name
            self.names[key] = alias
            self.items[alias] = item
        self.imports[path].add(entry)

    def is_own_type(self, crate: Json, type_: Json) -> bool:
        return "resolved_path" in type_ and str(type_["resolved_path"]["id"]) in crate["index"]

    def name_of(self, crate: Json, reference: Json) -> str:
        key = identity(crate, reference["id"])
        if key in self.names:
            return self.names[key]
        path = key.split()[1].split("::") if key else None
        if not path or path[0] in self.crates:
            raise Unnameable(reference["path"])
        for prefix, module in PUBLIC_MODULES.items():
            if "::".join(path).startswith(prefix):
                return f"{module}::{path[-1]}"
        if path[0] not in ("core", "alloc", "std"):
            return f"{path[0]}::{path[-1]}"
        return path[-1] if path[-1] in PRELUDE or path[1] == "result" else f"std::{path[1]}::{path[-1]}"
