"""Compares two versions of the crates, and prints each change that could stop a program from compiling.

Types are compared by identity: an old and a new type are the same if the same public path leads to both. So a definition may
move or be renamed as long as its paths are re-exported. A public type without a path is identified by the signatures that use it.

The comparison is conservative. For example, it reports a parameter that became generic, although most callers still compile.
"""

import argparse
import gc
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from items import Item, Version
from signatures import Signature, Writer

# Items that are reachable only through these modules may change.
EXEMPT = ["wrs_core::unstable"]
# Stable Rust cannot name these traits.
UNSTABLE_TRAITS = re.compile(r"impl core::marker::(Freeze|UnsafeUnpin|StructuralPartialEq) ")
# The label of a type that is not yet paired with one of the other version.
UNPAIRED = re.compile(r"\{\w+\}")
TYPES = {"struct", "enum", "union", "trait"}

# Writes one declaration, given a writer for its crate.
Declaration = Callable[[Writer], str]


class Comparison:
    def __init__(self, old: Version, new: Version) -> None:
        self._old = old
        self._new = new
        self._breaks: list[str] = []
        self._successors: dict[Item, Item] = {}
        # The name under which both versions' signatures refer to a type, by its new definition.
        self._labels: dict[Item, str] = {}
        self._unchecked: list[tuple[str, Item, Item]] = []

    def breaks(self) -> list[str]:
        new_paths = self._new.public_paths()
        old_paths = sorted(self._old.public_paths(EXEMPT).items(), key=lambda entry: (entry[0][0].count("::"), entry[0]))
        others = []
        for (path, namespace), old in old_paths:
            new = new_paths.get((path, namespace))
            if new is None:
                self._report(path, "was removed")
            elif (old_type := self._old.without_alias(old)).kind in TYPES and not old_type.is_external:
                self._pair(path, old_type, self._new.without_alias(new))
                if old.kind != "type_alias" and new.kind == "type_alias":
                    self._check_alias(path, old)
            else:
                others.append((path, old, new))
        for path, old, new in others:
            self._check_item(path, old, new)
        # Checking a type can pair more types, which have no public path.
        checked = []
        while self._unchecked:
            checked.append(self._unchecked.pop(0))
            self._check_type(*checked[-1])
            if not self._unchecked:
                for entry in checked:
                    self._check_trait_impls(*entry)
                checked = []
        return sorted(set(self._breaks))

    def exhaustive_additions(self) -> list[str]:
        """Returns the new public types that could not grow after a release. Call it after `breaks`."""
        found = {}
        for (path, _), item in sorted(self._new.public_paths(EXEMPT).items(), key=lambda entry: entry[0], reverse=True):
            if item.kind not in ("struct", "enum") or item.is_external or item in self._labels or item.is_non_exhaustive:
                continue
            if item.kind == "enum" or is_exhaustive(self._new, item):
                found[item] = f"{path}: is new, and needs #[non_exhaustive] or a private field"
        return sorted(found.values())

    def _report(self, path: str, change: str) -> None:
        self._breaks.append(f"{path}: {change}")

    def _pair(self, path: str, old: Item, new: Item) -> None:
        if old in self._successors:
            if self._successors[old] != new:
                self._report(path, f"is no longer the same type as {self._labels[self._successors[old]]}")
            return
        self._successors[old] = new
        if new in self._labels:
            self._report(path, f"is now the same type as {self._labels[new]}, so implementations for both conflict")
        self._labels.setdefault(new, path)
        if new.is_external:
            self._report(path, f"is now {new.key}, which cannot be compared")
        elif old.kind != new.kind:
            self._report(path, f"changed from {old.kind} to {new.kind}")
        else:
            self._unchecked.append((path, old, new))

    def _check_alias(self, path: str, old: Item) -> None:
        if old.kind == "enum":
            self._report(path, "is now an alias, through which `use` cannot import variants (re-export it with `pub use`)")
        elif old.kind == "struct" and self._old.fields(old)[0] != "named" and is_exhaustive(self._old, old):
            self._report(path, "is now an alias, which is not a constructor (re-export it with `pub use`)")

    def _write(self, version: Version, crate: str, declaration: Declaration) -> tuple[Signature, list[Item]]:
        """Returns a declaration's signature, and the unpaired types in it."""
        unpaired = []

        def label(item: Item) -> str:
            successor = self._successors.get(item) if version is self._old else item
            if successor in self._labels:
                return self._labels[successor]
            unpaired.append(item)
            return f"{{{item.name}}}"

        writer = Writer(version, crate, label)
        return writer.signature(declaration(writer)), unpaired

    def _compare(self, path: str, old: tuple[str, Declaration], new: tuple[str, Declaration], may_relax: bool = True) -> None:
        """Compares two declarations, each with its crate. Users who implement a declaration also depend on its bounds."""
        before, old_unpaired = self._write(self._old, *old)
        after, new_unpaired = self._write(self._new, *new)
        if anonymous(before.text) != anonymous(after.text):
            self._report(path, f"changed type\n    was {before.text}\n    now {after.text}")
            return
        gained, lost = difference(after.bounds, before.bounds), difference(before.guarantees, after.guarantees)
        if not may_relax:
            gained |= difference(after.guarantees, before.guarantees)
            lost |= difference(before.bounds, after.bounds)
        for bound in gained:
            self._report(path, f"has the new bound {bound}")
        for bound in lost:
            self._report(path, f"lost the bound {bound}")
        if len(old_unpaired) == len(new_unpaired):
            for old_type, new_type in zip(old_unpaired, new_unpaired, strict=True):
                self._pair(f"{old_type.name} (in {path})", old_type, new_type)

    def _compare_members(self, path: str, old: tuple[Item | None, Item], new: tuple[Item | None, Item]) -> None:
        """Compares two functions, constants, fields or aliases, each with the type, trait or `impl` block that contains it."""
        (old_parent, old_member), (new_parent, new_member) = old, new
        self._compare(
            path,
            (old_member.crate, member_of(old_parent, old_member)),
            (new_member.crate, member_of(new_parent, new_member)),
            may_relax=old_parent is None or old_parent.kind != "trait",
        )
        if is_const_function(old_member) and not is_const_function(new_member):
            self._report(path, "is no longer const")

    def _check_item(self, path: str, old: Item, new: Item) -> None:
        if old.is_external or new.is_external:
            if self._old.without_alias(old) != self._new.without_alias(new):
                self._report(path, "is a different item")
        elif old.kind != new.kind:
            self._report(path, f"changed from {old.kind} to {new.kind}")
        elif old.kind not in ("module", "macro", "variant"):
            self._compare_members(path, (None, old), (None, new))

    def _check_type(self, path: str, old: Item, new: Item) -> None:
        self._compare(path, (old.crate, header_of(old)), (new.crate, header_of(new)), may_relax=old.kind != "trait")
        if old.kind == "trait":
            self._check_trait(path, old, new)
            return
        if old.kind == "enum":
            self._check_variants(path, old, new)
        else:
            self._check_fields(path, (old, old), (new, new))
        candidates: dict[str, list[tuple[Item, Item]]] = {}
        for impl, member in inherent_members(self._new, new):
            candidates.setdefault(member.name, []).append((impl, member))
        for impl, member in inherent_members(self._old, old):
            if member.name not in candidates:
                self._report(f"{path}::{member.name}", "was removed")
                continue
            # `impl Type<A>` and `impl Type<B>` can both define the name.
            header = self._impl_header(self._old, impl)
            same_block = (entry for entry in candidates[member.name] if self._impl_header(self._new, entry[0]) == header)
            self._compare_members(f"{path}::{member.name}", (impl, member), next(same_block, candidates[member.name][0]))

    def _check_variants(self, path: str, old: Item, new: Item) -> None:
        variants = {variant.name: variant for variant in self._new.children(new, new.body["variants"])}
        for variant in self._old.children(old, old.body["variants"]):
            if successor := variants.pop(variant.name, None):
                self._check_fields(f"{path}::{variant.name}", (old, variant), (new, successor))
            else:
                self._report(f"{path}::{variant.name}", "was removed")
        if not old.is_non_exhaustive:
            for name in variants:
                self._report(f"{path}::{name}", "was added to an exhaustive enum")
            if new.is_non_exhaustive:
                self._report(path, "is no longer exhaustive")

    def _check_fields(self, path: str, old: tuple[Item, Item], new: tuple[Item, Item]) -> None:
        """Compares the fields of two structs or variants, each with the type that declares its generic parameters."""
        (old_form, old_fields), (new_form, new_fields) = self._old.fields(old[1]), self._new.fields(new[1])
        fields = {field.name: field for field in new_fields if is_visible(new[1], field)}
        for field in old_fields:
            if not is_visible(old[1], field):
                continue
            if successor := fields.pop(field.name, None):
                self._compare_members(f"{path}.{field.name}", (old[0], field), (new[0], successor))
            else:
                self._report(f"{path}.{field.name}", "was removed")
        if is_exhaustive(self._old, old[1]):
            for name in fields:
                self._report(f"{path}.{name}", "was added to an exhaustive struct or variant")
            if not is_exhaustive(self._new, new[1]):
                self._report(path, "is no longer exhaustive")
            if old_form not in ("named", new_form):
                self._report(path, f"changed from {old_form} to {new_form}")

    def _check_trait(self, path: str, old: Item, new: Item) -> None:
        members = {member.name: member for member in self._new.children(new, new.body["items"])}
        for member in self._old.children(old, old.body["items"]):
            successor = members.pop(member.name, None)
            if successor is None:
                self._report(f"{path}::{member.name}", "was removed")
                continue
            self._compare_members(f"{path}::{member.name}", (old, member), (new, successor))
            if has_default(member) and not has_default(successor):
                self._report(f"{path}::{member.name}", "lost its default")
        for member in members.values():
            if not has_default(member):
                self._report(f"{path}::{member.name}", "was added without a default")
        if old.body["is_dyn_compatible"] and not new.body["is_dyn_compatible"]:
            self._report(path, "is no longer dyn compatible")

    def _impl_header(self, version: Version, impl: Item) -> str:
        return self._write(version, impl.crate, header_of(impl))[0].text

    def _check_trait_impls(self, path: str, old: Item, new: Item) -> None:
        impls = {self._impl_header(self._new, impl): impl for impl in self._new.impls(new) if impl.body["trait"]}
        for impl in self._old.impls(old):
            header = self._impl_header(self._old, impl)
            # A type or trait that is still unpaired is private, exempt, or already reported as removed.
            if not impl.body["trait"] or UNPAIRED.search(header) or UNSTABLE_TRAITS.match(header):
                continue
            successor = impls.get(header)
            if successor is None:
                self._report(path, f"lost {header}")
                continue
            self._compare(header, (impl.crate, header_of(impl)), (successor.crate, header_of(successor)))
            # The trait determines the types of all other members.
            types = {member.name: member for member in self._new.children(successor, successor.body["items"])}
            for member in self._old.children(impl, impl.body["items"]):
                if member.kind == "assoc_type" and member.name in types:
                    self._compare_members(f"{header}: {member.name}", (impl, member), (successor, types[member.name]))


def anonymous(text: str) -> str:
    return UNPAIRED.sub("{}", text)


def difference(bounds: frozenset[str], others: frozenset[str]) -> set[str]:
    return set(map(anonymous, bounds)) - set(map(anonymous, others))


def header_of(item: Item) -> Declaration:
    def write(writer: Writer) -> str:
        if item.kind == "impl":
            return writer.enter_impl(item)
        header = item.kind + writer.enter_type(item)
        return f"{'unsafe ' * item.body['is_unsafe']}{header}: {writer.sum(item.body['bounds'])}" if item.kind == "trait" else header

    return write


def member_of(parent: Item | None, member: Item) -> Declaration:
    def write(writer: Writer) -> str:
        header = header_of(parent)(writer) if parent else ""
        # The header of a type or trait is compared once, and not again for each member.
        return f"{header}: {writer.member(member)}" if parent and parent.kind == "impl" else writer.member(member)

    return write


def inherent_members(version: Version, item: Item) -> Iterator[tuple[Item, Item]]:
    for impl in version.impls(item):
        if not impl.body["trait"]:
            yield from ((impl, member) for member in version.children(impl, impl.body["items"]) if member.is_public)


def is_visible(owner: Item, field: Item) -> bool:
    return field.is_public or owner.kind == "variant"


def is_exhaustive(version: Version, item: Item) -> bool:
    """Whether other crates can construct a struct or variant, and match it without `..`."""
    return not item.is_non_exhaustive and all(is_visible(item, field) for field in version.fields(item)[1])


def is_const_function(member: Item) -> bool:
    return member.kind == "function" and bool(member.body["header"]["is_const"])


def has_default(member: Item) -> bool:
    return bool(member.body[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[member.kind]])


def unused_macros(version: Version, uses: str) -> list[str]:
    macros = [path for path, namespace in version.public_paths(EXEMPT) if namespace == "macro"]
    return [f"{path}: is exported, but the release's macros.rs does not use it" for path in macros if f"{path}!" not in uses]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="directory with the rustdoc JSON of each released crate")
    parser.add_argument("new", type=Path, help="the same for the current crates")
    parser.add_argument("--macro-uses", type=Path, help="Rust file that must use every macro that the release exports")
    parser.add_argument("--latest", action="store_true", help="this is the latest release, so all newer types must be able to grow")
    arguments = parser.parse_args()
    # Parsing creates millions of objects and no cycles.
    gc.disable()
    old = Version(arguments.old)
    comparison = Comparison(old, Version(arguments.new))
    breaks = comparison.breaks()
    if arguments.latest:
        breaks += comparison.exhaustive_additions()
    if arguments.macro_uses:
        breaks += unused_macros(old, arguments.macro_uses.read_text(encoding="utf-8"))
    for text in breaks:
        print(f"error: {text}")
    print(f"Compared the types of {len(old.public_paths(EXEMPT))} public paths: {len(breaks)} incompatible changes")
    return 1 if breaks else 0


if __name__ == "__main__":
    sys.exit(main())
