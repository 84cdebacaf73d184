"""Re-exports `transport.local.run_directory` for its remaining importers."""

from __future__ import annotations

from trouped.transport.local.run_directory import ROOT_FILE as ROOT_FILE
from trouped.transport.local.run_directory import RunDirectoryError as RunDirectoryError
from trouped.transport.local.run_directory import bases as bases
from trouped.transport.local.run_directory import check_private as check_private
from trouped.transport.local.run_directory import clean as clean
from trouped.transport.local.run_directory import find_run_directory as find_run_directory
from trouped.transport.local.run_directory import is_living as is_living
from trouped.transport.local.run_directory import members as members
