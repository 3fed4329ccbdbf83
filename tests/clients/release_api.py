"""Writes Rust code that compiles only while a release's public interface is intact.

The input is rustdoc's JSON of the release. The output names public paths only, so items may move
behind re-exports. cli/tests/release_api.rs compiles it. See docs/internals/testing.md.
"""

import argparse
import itertools
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from release_api_index import Index, Item, Json, Unnameable, kind_of
from release_api_syntax import Syntax

# Unstable traits, and traits that are of no use in a bound.
IGNORED_TRAITS = {"Drop", "Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
AUTO_TRAITS = {"Send", "Sync", "Unpin"}
# Replaced with a unique name in each line.
NAME = "$name"


def function(syntax: Syntax, inputs: str, body: str, output: str = "") -> str:
    arrow = f" -> {output}" if output else ""
    return f"fn {NAME}{syntax.parameters()}({inputs}){arrow}{syntax.where()} {{ {body} }}"


def call(syntax: Syntax, item: Item, path: str) -> str:
    """A function with the same signature that calls the item."""
    syntax = syntax.within(item.details["generics"])
    header = item.details["header"]
    path += syntax.turbofish(item.details["generics"])
    if header["is_unsafe"]:
        return function(syntax, "", f"let _ = {path};")
    signature = syntax.signature(item.details["sig"])
    inputs = ", ".join(f"a{number}: {it}" for number, it in enumerate(signature.inputs) if it)
    arguments = ", ".join(f"a{number}" if it else "any()" for number, it in enumerate(signature.inputs))
    body = f"{path}({arguments}){'.await' * header['is_async']}"
    if signature.output is None:
        body = f"forget({body})"
    qualifiers = "const " * header["is_const"] + "async " * header["is_async"]
    return qualifiers + function(syntax, inputs, body, signature.output or "")


def member(syntax: Syntax, item: Item, path: str) -> Iterator[str]:
    try:
        if item.kind == "function":
            yield call(syntax, item, path)
        elif item.kind in ("constant", "assoc_const", "static"):
            yield function(syntax, "", f"let _: {syntax.type_or_none(item.details['type']) or '_'} = {path};")
    except Unnameable as error:
        print(f"not checked: {path} has a bound on the private {error}", file=sys.stderr)


def match_arm(syntax: Syntax, item: Item, path: str) -> str:
    """Destructures a struct or a variant, exhaustively if it allows that, and checks the types."""
    shape, details = kind_of(item.details["kind"])
    if details is None:
        return f"{path}{' { .. }' * item.is_non_exhaustive} => {{}}"
    ids = details if shape == "tuple" else details["fields"]
    fields = item.children(ids)
    is_open = item.is_non_exhaustive or (None in ids if shape == "tuple" else details["has_stripped_fields"])
    bindings = [f"a{number}" for number in range(len(fields))]
    if shape == "tuple" and not is_open:
        pattern = f"{path}({', '.join(bindings)})"
    else:
        named = [f"{field.name}: {binding}" for field, binding in zip(fields, bindings, strict=True)]
        pattern = f"{path} {{ {', '.join(named + ['..'] * is_open)} }}"
    checks = [f"let _: *const {syntax.type_or_none(field.details) or '_'} = a{number}; " for number, field in enumerate(fields)]
    return f"{pattern} => {{ {''.join(checks)}}}"


def layout(syntax: Syntax, item: Item, name: str) -> str:
    if item.kind == "struct":
        arms = [match_arm(syntax, item, name)]
    else:
        arms = [match_arm(syntax, it, f"{name}::{it.name}") for it in item.children(item.details["variants"])]
        if item.is_non_exhaustive or item.details["has_stripped_variants"] or not arms:
            arms.append("_ => {}")
    return function(syntax, f"it: &{name}{syntax.arguments()}", f"match it {{ {' '.join(arms)} }}")


def implementations(outer: Syntax, owner: Item, blocks: list[Item]) -> Iterator[str]:
    """Inherent items, and the implemented traits, with one line for each set of bounds."""
    traits: dict[str, list[str]] = defaultdict(list)
    for block in blocks:
        details = block.details
        trait = details["trait"]
        if details["blanket_impl"] or details["is_negative"] or (trait and not is_checked(block, trait)):
            continue
        # rustdoc omits the type's own bounds from the implementation of an auto trait.
        syntax = outer.within((owner.details if details["is_synthetic"] else details)["generics"])
        try:
            syntax.set_self(details["for"])
            members = block.children(details["items"])
            if trait:
                bound = syntax.implemented_trait(trait, [it for it in members if it.kind == "assoc_type"])
                traits[function(syntax, f"it: Box<{syntax.self_type}>", "it", "Box<impl ?Sized + $traits>")].append(bound)
                continue
        except Unnameable:
            continue
        for it in members:
            yield from member(syntax, it, f"<{syntax.self_type}>::{it.name}")
    for template, bounds in traits.items():
        yield template.replace("$traits", " + ".join(sorted(bounds)))


def is_checked(block: Item, trait: Json) -> bool:
    path = block.crate["paths"][str(trait["id"])]["path"]
    if block.details["is_synthetic"]:
        return path[-1] in AUTO_TRAITS and not block.details["generics"]["where_predicates"]
    # The bounds of rkyv's other traits repeat every field.
    if path[0] in ("rkyv", "bytecheck"):
        return path[-1] == "Archive"
    return path[-1] not in IGNORED_TRAITS


def trait_users(outer: Syntax, item: Item, name: str) -> Iterator[str]:
    """Calls each method, and implements the trait with only the items that it required."""
    syntax = outer.within(item.details["generics"])
    trait = name + syntax.arguments()
    syntax.set_generic_self(trait)
    members = item.children(item.details["items"])
    for it in members:
        yield from member(syntax, it, f"<This as {trait}>::{it.name}")
    # A trait without items is an alias for its bounds, and has a blanket implementation.
    if item.details["is_unsafe"] or not members:
        return
    syntax.self_type = "Self"
    try:
        required = " ".join(filter(None, (required_item(syntax, it, trait) for it in members)))
        where = syntax.where(f"Self: {syntax.bounds(item.details['bounds'])}")
        yield f"struct {NAME}<T>(T); impl{syntax.parameters()} {trait} for {NAME}<This>{where} {{ {required} }}"
    except Unnameable as error:
        print(f"not implemented: {name} is sealed by {error}", file=sys.stderr)


def required_item(outer: Syntax, item: Item, trait: str) -> str | None:
    details = item.details
    delegate = f"<This as {trait}>::{item.name}"
    if item.kind == "assoc_const":
        return None if details["value"] else f"const {item.name}: {outer.type(details['type'])} = any();"
    syntax = outer.only(details["generics"])
    if item.kind == "assoc_type":
        return f"type {item.name}{syntax.parameters()} = {delegate}{syntax.arguments()}{syntax.where()};"
    if details["has_body"]:
        return None
    inputs = ", ".join(f"{'self' if name == 'self' else '_'}: {syntax.type(it)}" for name, it in details["sig"]["inputs"])
    output = syntax.type(details["sig"]["output"]) if details["sig"]["output"] else ""
    body = "any::<Stub<_>>()" if output.startswith("impl ") else "any()"
    return "async " * details["header"]["is_async"] + function(syntax, inputs, body, output).replace(NAME, item.name)


def checks(index: Index, item: Item, name: str) -> Iterator[str]:
    syntax = Syntax(index, item.crate)
    if item.kind in ("struct", "enum"):
        yield layout(syntax.within(item.details["generics"]), item, name)
        yield from implementations(syntax, item, item.children(item.details["impls"]))
    elif item.kind == "trait":
        yield from trait_users(syntax, item, name)
        blocks = item.children(item.details["implementations"])
        yield from implementations(syntax, item, [it for it in blocks if not index.is_own_type(item.crate, it.details["for"])])
    elif item.kind == "type_alias":
        syntax = syntax.within(item.details["generics"])
        # A generic alias does not declare the bounds that its target needs.
        is_generic = any("type" in it["kind"] for it in syntax.declared())
        if not is_generic and (target := syntax.type_or_none(item.details["type"])):
            yield function(syntax, f"it: Box<{name}{syntax.arguments()}>", "it", f"Box<{target}>")
    else:
        yield from member(syntax, item, name)


def generate(index: Index) -> Iterator[str]:
    yield "// Generated by tests/clients/release_api.py."
    for module, imports in sorted(index.imports.items()):
        yield f"use ::{module}::{{{', '.join(sorted(imports))}}};"
    numbers = itertools.count()
    for name, item in sorted(index.items.items()):
        if item.is_derived_by_rkyv:
            continue
        for line in checks(index, item, name):
            yield line.replace(NAME, f"_{next(numbers)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("crates", type=Path, nargs="+", help="the JSON file of each published crate")
    print(*generate(Index(parser.parse_args().crates)), sep="\n")


if __name__ == "__main__":
    main()
