"""The YAML reader refuses bad escapes, whether or not PyYAML was built with libyaml."""

import pytest
import yaml

from trouped.supervisor.config.go_yaml import YamlError, read_yaml


@pytest.mark.parametrize("has_libyaml", [True, False])
@pytest.mark.parametrize("escape", [rb"\UFFFFFFFF", rb"\U00110000"])
def test_an_escape_beyond_unicode_is_refused_with_its_line(monkeypatch, has_libyaml, escape):
    if not has_libyaml:
        monkeypatch.delattr(yaml, "CSafeLoader", raising=False)

    with pytest.raises(YamlError, match="invalid Unicode character escape") as raised:
        read_yaml(b'name: a\ndata-dir: "%s"\n' % escape)

    assert raised.value.line == 2
