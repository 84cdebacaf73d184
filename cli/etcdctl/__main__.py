"""Re-exports the entry point of the key commands for its remaining importer."""

from trouped.cli.etcdctl.key_commands import run as run
