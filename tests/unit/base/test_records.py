"""@frozen behaves like a frozen dataclass."""

from trouped.base.records import frozen


@frozen
class Sent:
    to: int
    text: str = "-"


@frozen
class Empty:
    pass


def test_instances_compare_hash_and_print_by_class_and_fields():
    assert Sent(1) == Sent(1, "-") != Sent(2)
    assert Empty() == Empty() != Sent(1) != (1, "-")
    assert len({Sent(1), Sent(1), Sent(2), Empty()}) == 3
    assert repr(Sent(1)) == "Sent(to=1, text='-')"
    assert not hasattr(Sent(1), "__dict__")
