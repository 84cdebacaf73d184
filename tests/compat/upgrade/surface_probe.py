"""Prints, as JSON, the commands and the Python interface of the trouped that runs this script.

It runs in the environment of every release, so it imports nothing from the tests, and knows where
each release kept its modules.
"""

from __future__ import annotations

import argparse
import inspect
import json
import os
import re
import runpy
import sys
from contextlib import redirect_stdout, suppress
from importlib import import_module
from io import StringIO

NUMBERS = ("0", "7", "010", "0x10", "1_0", "1.5", "1e3", "2s", "200ms")
"""Spellings whose meaning must not change for any option that takes a number."""
PLUGIN_MODULES = ("client", "client_faults", "cluster", "faults", "member", "plugin")


def find(*names):
    """Return the first of these modules that exists, with or without the package prefix."""
    for name in (prefix + name for name in names for prefix in ("trouped.", "")):
        try:
            return import_module(name)
        except ModuleNotFoundError as error:
            if not name.startswith(error.name):
                raise
    return None


def run_in_this_process(_, command):
    """Stand in for os.execv, with which releases before 0.3 ran some commands as `python -m`."""
    sys.argv = command[command.index("-m") + 1 :]
    runpy.run_module(sys.argv[0], run_name="__main__")
    sys.exit()


def help_of(path):
    """Return a troupectl command's help, and the parsers of its numeric options by name."""
    parsers = {}

    def print_help(parser, _=None):
        for action in parser._actions:
            parsers.update(dict.fromkeys(action.option_strings, action.type))
        sys.stdout.write(parser.format_help())

    argparse.ArgumentParser.print_help = print_help
    os.execv = run_in_this_process
    with redirect_stdout(StringIO()) as text, suppress(SystemExit):
        find("cli.troupectl", "control.__main__").run([*path, "--help"])
    for command in getattr(find("cli.command_table"), "COMMANDS", ()):
        for flag in command.flags if command.name.split() == path else ():
            parsers[f"--{flag.name}"] = lambda text, flag=flag: flag.read(text, None)
    return text.getvalue(), parsers


def commands(path):
    """Yield each command below `path` with its help, and what its options make of NUMBERS."""
    text, parsers = help_of(path)
    if "COMMAND" in text.partition("\n")[0]:
        described = re.findall(r"^ {2,4}([a-z]+(?: [a-z]+)?)  ", text, re.MULTILINE)
        only_named = text.partition("For special cases:\n")[2].partition("\n\n")[0]
        for name in [*described, *filter(None, only_named.split(","))]:
            yield from commands([*path, *name.split()])
        return
    numbers = []
    for option, parse in parsers.items():
        for spelling in NUMBERS if parse else ():
            with suppress(ValueError, argparse.ArgumentTypeError):
                if type(value := parse(spelling)) in (int, float):
                    numbers.append((option, spelling, value))
    for words in (["list"], ["show"]) if path == ["crash"] else ([],):
        yield " ".join(path + words), {"help": text, "numbers": numbers}


def interface(name, value):
    """Yield a name, the public attributes of a class, and the parameters of callables."""
    yield name
    if inspect.isclass(value):
        for attribute, member in inspect.getmembers(value):
            if attribute == "__init__" or not attribute.startswith("_"):
                yield from interface(f"{name}.{attribute}", member)
    elif inspect.isfunction(value):
        for position, parameter in enumerate(inspect.signature(value).parameters.values()):
            if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
                yield f"{name}({position}: {parameter.name})"
            elif parameter.kind is parameter.KEYWORD_ONLY:
                yield f"{name}({parameter.name}=)"


def plugin():
    """Yield the fixtures, and the classes and functions of the objects that they provide."""
    for short in PLUGIN_MODULES:
        for name, value in vars(find(f"pytest_trouped.{short}") or object).items():
            if "Fixture" in type(value).__name__:
                yield f"fixture {name}"
            elif short != "plugin" and not name.startswith("_"):
                home = getattr(value, "__module__", "")
                if home.endswith(f"pytest_trouped.{short}") or "supervisor.local." in home:
                    yield from interface(f"{short}.{name}", value)
    isolated = find("supervisor.isolate.isolated_actor", "supervisor.isolated")
    yield from interface("IsolatedActor", isolated.IsolatedActor)


def scripting():
    """Yield the names that isolate scripts, recordings and faults may use."""
    form = find("actors.json_form")
    for name, message in form.CLASSES.items():
        fields = list(inspect.signature(message).parameters)
        fields += [old for old, new in getattr(form, "IN_PAGES", {}).items() if new in fields]
        yield f"message {name}"
        yield from (f"message {name}.{field}" for field in fields)
    script = find("supervisor.isolate.script", "supervisor.isolate_script")
    for actor, slots in script.METRICS.items():
        yield from (f"slot {actor} {slot}" for slot in getattr(slots, "__members__", slots))
    yield from (f"slot {actor} {slot}" for actor, slot in getattr(script, "RETIRED", ()))
    yield from (f"request {name}" for name in find("kv.batch").Op.__members__)
    verbs = find("faults.verbs", "observe.fault_names", "control.orders", "control.fault").VERBS
    yield from (f"fault {verb}" for verb in verbs)
    points = find("actors.runtime.failpoints", "actors.failpoints").POINTS
    yield from (f"failpoint {point}" for point in points)


if __name__ == "__main__":
    json.dump({"commands": dict(commands([])), "names": [*plugin(), *scripting()]}, sys.stdout)
