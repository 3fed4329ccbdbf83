"""Prints the types, bounds and generics of rustdoc's JSON as Rust."""

import dataclasses
from dataclasses import dataclass, field

from release_api_index import Index, Item, Json, Unnameable, kind_of


@dataclass
class Signature:
    """A type that has no public path is None."""

    inputs: list[str | None]
    output: str | None


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


def is_explicit(parameter: Json) -> bool:
    """False for the parameter behind `impl Trait`."""
    return not kind_of(parameter["kind"])[1].get("is_synthetic")


@dataclass
class Syntax:
    """The scope of one generated item."""

    index: Index
    crate: Json
    generics: list[Json] = field(default_factory=list)
    added_parameters: list[str] = field(default_factory=list)
    self_type: str = "Self"
    # Printed for an elided lifetime.
    elided: str = "'_"

    def within(self, generics: Json) -> "Syntax":
        return dataclasses.replace(self, generics=[*self.generics, generics], added_parameters=[*self.added_parameters])

    def only(self, generics: Json) -> "Syntax":
        return dataclasses.replace(self, generics=[generics], added_parameters=[])

    def eliding(self, lifetime: str) -> "Syntax":
        return dataclasses.replace(self, elided=lifetime)

    def set_self(self, type_: Json) -> None:
        self.self_type = self.eliding("'own").type(type_)
        if "'own" in self.self_type:
            self.added_parameters.append("'own")

    def set_generic_self(self, trait: str) -> None:
        self.self_type = "This"
        self.added_parameters.append(f"This: {trait}")

    def signature(self, signature: Json) -> Signature:
        """A free function cannot elide the lifetime of `&self`, so this adds a parameter for it."""
        inputs = [self.type_or_none(it) for _, it in signature["inputs"]]
        if not signature["output"]:
            return Signature(inputs, "")
        output = self.type_or_none(signature["output"])
        if inputs and signature["inputs"][0][0] == "self" and "&" in (inputs[0] or ""):
            receiver = signature["inputs"][0][1]
            named = self.eliding(receiver.get("borrowed_ref", {}).get("lifetime") or "'this")
            if named.type_or_none(signature["output"]) != output:
                self.added_parameters.append("'this")
                return Signature([named.type(receiver), *inputs[1:]], named.type(signature["output"]))
        return Signature(inputs, output)

    def declared(self) -> list[Json]:
        return [it for generics in self.generics for it in generics["params"] if is_explicit(it)]

    def parameters(self) -> str:
        parts = [*map(self.parameter, self.declared()), *self.added_parameters]
        return angled(sorted(parts, key=lambda it: not it.startswith("'")))

    def parameter(self, parameter: Json) -> str:
        kind, details = kind_of(parameter["kind"])
        if kind == "const":
            return f"const {parameter['name']}: {self.type(details['type'])}"
        bounds = " + ".join(details["outlives"]) if kind == "lifetime" else self.bounds(details["bounds"])
        return f"{parameter['name']}: {bounds}" if bounds else parameter["name"]

    def arguments(self) -> str:
        return angled([it["name"] for it in self.declared()])

    def turbofish(self, generics: Json) -> str:
        names = [it["name"] for it in generics["params"] if is_explicit(it) and "lifetime" not in it["kind"]]
        return f"::{angled(names)}" if names else ""

    def where(self, *added: str) -> str:
        clauses = list(added)
        # Without parameters, the compiler has already proved every predicate.
        if self.declared() or self.self_type in ("Self", "This"):
            clauses += [self.predicate(it) for generics in self.generics for it in generics["where_predicates"]]
        return f" where {', '.join(clauses)}" if clauses else ""

    def predicate(self, predicate: Json) -> str:
        kind, details = kind_of(predicate)
        if kind == "lifetime_predicate":
            return f"{details['lifetime']}: {' + '.join(details['outlives'])}"
        return f"{self.binder(details)}{self.type(details['type'])}: {self.bounds(details['bounds'])}"

    def binder(self, owner: Json) -> str:
        names = [it["name"] for it in owner["generic_params"]]
        return f"for{angled(names)} " if names else ""

    def lifetime(self, name: str | None) -> str:
        return self.elided if name is None or name == "'_" else name

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(map(self.bound, bounds))

    def bound(self, bound: Json) -> str:
        kind, details = kind_of(bound)
        if kind == "outlives":
            return self.lifetime(details)
        if kind == "use":
            names = [self.lifetime(it["lifetime"]) if "lifetime" in it else self.type({"generic": it["param"]}) for it in details]
            return f"use<{', '.join(names)}>"
        return self.binder(details) + "?" * (details["modifier"] == "maybe") + self.path(details["trait"])

    def implemented_trait(self, trait: Json, associated_types: list[Item]) -> str:
        """The trait as a bound that also fixes its associated types."""
        plain = [it for it in associated_types if not it.details["generics"]["params"]]
        constraints = [f"{it.name} = {type_}" for it in plain if (type_ := self.type_or_none(it.details["type"]))]
        return self.eliding("'static").path(trait, *constraints)

    def path(self, path: Json, *constraints: str) -> str:
        return self.index.name_of(self.crate, path) + self.generic_arguments(path["args"], *constraints)

    def generic_arguments(self, arguments: Json, *constraints: str) -> str:
        if not arguments:
            return angled(list(constraints))
        kind, details = kind_of(arguments)
        if kind == "parenthesized":
            return self.callable(details["inputs"], details["output"])
        return angled([*map(self.argument, details["args"]), *map(self.constraint, details["constraints"]), *constraints])

    def argument(self, argument: Json) -> str:
        kind, details = kind_of(argument)
        if kind == "const":
            return self.number(details["expr"])
        return self.lifetime(details) if kind == "lifetime" else self.type(details)

    def number(self, expression: str) -> str:
        """rustdoc does not resolve the constants in an expression."""
        if not expression.isdigit() and expression not in [it["name"] for it in self.declared()]:
            raise Unnameable(expression)
        return expression

    def constraint(self, constraint: Json) -> str:
        kind, details = kind_of(constraint["binding"])
        name = constraint["name"] + self.generic_arguments(constraint["args"])
        return f"{name} = {self.type(details['type'])}" if kind == "equality" else f"{name}: {self.bounds(details)}"

    def callable(self, inputs: list[Json], output: Json) -> str:
        inner = self.eliding("'_")
        return f"({', '.join(map(inner.type, inputs))})" + (f" -> {inner.type(output)}" if output else "")

    def type_or_none(self, type_: Json) -> str | None:
        try:
            return self.type(type_)
        except Unnameable:
            return None

    def type(self, type_: Json) -> str:
        kind, details = kind_of(type_)
        match kind:
            case "resolved_path":
                return self.path(details)
            case "generic":
                return self.self_type if details == "Self" else details
            case "primitive":
                return "!" if details == "never" else details
            case "tuple":
                return f"({', '.join(map(self.type, details))}{',' * (len(details) == 1)})"
            case "slice":
                return f"[{self.type(details)}]"
            case "array":
                return f"[{self.type(details['type'])}; {self.number(details['len'])}]"
            case "borrowed_ref":
                reference = f"&{self.lifetime(details['lifetime'])} ".replace("'_ ", "") + "mut " * details["is_mutable"]
                target = self.type(details["type"])
                return reference + (f"({target})" if target.startswith(("impl ", "dyn ")) else target)
            case "raw_pointer":
                return f"*{'mut' if details['is_mutable'] else 'const'} {self.type(details['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(details)}"
            case "dyn_trait":
                bounds = [self.binder(it) + self.path(it["trait"]) for it in details["traits"]]
                return "dyn " + " + ".join(bounds + ([self.lifetime(details["lifetime"])] if details["lifetime"] else []))
            case "function_pointer":
                return f"{self.binder(details)}fn" + self.callable([it for _, it in details["sig"]["inputs"]], details["sig"]["output"])
            case "qualified_path":
                owner = self.type(details["self_type"])
                if details["trait"]["path"] or not ("generic" in details["self_type"] and owner.isidentifier()):
                    owner = f"<{owner} as {self.path(details['trait'])}>"
                return f"{owner}::{details['name']}{self.generic_arguments(details['args'])}"
        raise AssertionError(f"unknown kind of type: {kind}")
