"""`troupectl completion SHELL`: prints a completion script, derived from the command table.

Each script finds the command among the words before the cursor. It then offers the flags if the
current word begins with a dash, and otherwise the subcommands, the choices or file names.
"""

from __future__ import annotations

from typing import Final

from trouped.cli.command import Arguments
from trouped.cli.command_table import COMMANDS

# In bash and zsh. The first argument is the word to complete, and the others are those before it.
_FUNCTION: Final = """\
_troupectl_words() {
    local current=$1 name= word next flags
    shift
    for word; do
        case "$name/$word" in %(paths)s) name=$name/$word ;; esac
    done
    case "$name" in
%(cases)s
    esac
    case "$current" in -*) echo "--help $flags" ;; *) echo "$next" ;; esac
}
"""
_CASE: Final = "    '%s') next='%s' flags='%s' ;;"
_BASH: Final = """\
_troupectl() {
    local current=${COMP_WORDS[COMP_CWORD]} words
    words=$(_troupectl_words "$current" "${COMP_WORDS[@]:1:COMP_CWORD-1}")
    COMPREPLY=($(compgen -W "$words" -- "$current"))
}
complete -o default -F _troupectl troupectl"""
_ZSH: Final = """\
_troupectl() {
    compadd -- $(_troupectl_words "$PREFIX" "${(@)words[2,CURRENT-1]}") || _files
}
compdef _troupectl troupectl"""
_FISH: Final = """\
function __troupectl_is
    set -l name ''
    for word in (commandline -opc)
        contains -- "$name/$word" %(paths)s; and set name "$name/$word"
    end
    test "$name" = "$argv[1]"
end"""


def run(arguments: Arguments) -> None:
    """Print the script for the shell that the arguments name."""
    (shell,) = arguments.positional
    offers = _offers()
    paths = [path for path in offers if path]
    if shell == "fish":
        print(_FISH % {"paths": " ".join(paths)})
        for path, (words, flags) in offers.items():
            choices = f"-f -a '{' '.join(words)}'" if words else ""
            names = "".join(f" -l {flag[2:]}" for flag in flags)
            for offer in filter(None, (choices, f"-l help{names}")):
                print(f"complete -c troupectl -n \"__troupectl_is '{path}'\" {offer}")
        return
    cases = (_CASE % (path, *map(" ".join, offer)) for path, offer in offers.items())
    script = _FUNCTION % {"paths": "|".join(paths), "cases": "\n".join(cases)}
    print(script + (_BASH if shell == "bash" else _ZSH))


def _offers() -> dict[str, tuple[list[str], list[str]]]:
    """Return the next words and the flags for each path, such as "", "/crash" and "/crash/list"."""
    offers: dict[str, tuple[list[str], list[str]]] = {}
    for command in COMMANDS:
        path = ""
        for word in command.name.split():
            words, _ = offers.setdefault(path, ([], []))
            words += [] if word in words else [word]
            path += f"/{word}"
        flags = [f"--{flag.name}" for flag in (*command.flags, *command.shared_flags)]
        offers[path] = (list(command.choices), flags)
    return offers
