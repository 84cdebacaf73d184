"""Configuration changes in the short form of etcd's scripts.

For example, `v1 l2 r3 u4` adds voter 1, adds learner 2, removes node 3 and updates node 4.
"""

from trouped.raft.conf_change_codec import ConfChangeSingle, ConfChangeType

KINDS = {
    "v": ConfChangeType.ADD_NODE,
    "l": ConfChangeType.ADD_LEARNER_NODE,
    "r": ConfChangeType.REMOVE_NODE,
    "u": ConfChangeType.UPDATE_NODE,
}


def parse_changes(text):
    return tuple(ConfChangeSingle(KINDS[word[0]], int(word[1:])) for word in text.split())


def describe_changes(changes):
    letters = {kind: letter for letter, kind in KINDS.items()}
    return " ".join(f"{letters[change.type]}{change.node_id}" for change in changes)
