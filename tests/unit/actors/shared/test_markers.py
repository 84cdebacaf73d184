"""The files by which a member remembers doubts about its data."""

import pytest

from trouped.actors.shared.markers import Marker, load_dispute


def test_a_damaged_record_of_a_dispute_is_named(tmp_path):
    (tmp_path / "member").mkdir()
    (path := tmp_path / "member" / Marker.DISPUTE).write_text("a b c")

    with pytest.raises(ValueError, match=f"{path} is damaged; delete it"):
        load_dispute(tmp_path)
